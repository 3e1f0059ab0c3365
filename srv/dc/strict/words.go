package strict

import (
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// An Option is one word that a request can have: NAME=VALUE, or a flag. [Value] and [Flag] make them.
type Option struct {
	name  string
	usage string // what stands for the value in messages; empty for a flag
	set   func(value string) error
	many  bool
}

// Value is the word NAME=VALUE. usage stands for the value in messages, like "KEY" or "json|tsv".
func Value(name, usage string, set func(value string) error) Option {
	return Option{name: name, usage: usage, set: set}
}

// String is a [Value] that is stored as it is.
func String(name, usage string, to *string) Option {
	return Value(name, usage, func(value string) error { *to = value; return nil })
}

// Choice is a [Value] that is one of some words.
func Choice(name string, to *string, choices ...string) Option {
	return Value(name, strings.Join(choices, "|"), func(value string) error {
		if *to = value; !slices.Contains(choices, value) {
			return invalid("expected one of %s", strings.Join(choices, ", "))
		}
		return nil
	})
}

// Positive is a [Value] that is a whole number from 1 on.
func Positive[T ~uint64](name, usage string, to *T) Option {
	return Value(name, usage, func(value string) error {
		n, err := strconv.ParseUint(value, 10, 64)
		if *to = T(n); err != nil || n == 0 {
			return invalid("expected a positive whole number")
		}
		return nil
	})
}

// Flag is a word that stands alone, or says NAME=true or NAME=false.
func Flag(name string, to *bool) Option {
	return Option{name: name, set: func(value string) error {
		switch strings.ToLower(value) {
		case "true", "yes", "on", "1":
			*to = true
		case "false", "no", "off", "0":
			*to = false
		default:
			return invalid("expected %s alone, or with true or false", name)
		}
		return nil
	}}
}

// Repeatable lets an option be given several times with different values. Each is set, in order.
func (o Option) Repeatable() Option {
	o.many = true
	return o
}

// Apply sets the option of each word. It refuses a word that is unknown, lacks its value, or gives an option a
// second, different value.
func Apply(words []string, options ...Option) error { return Final(apply(words, options)) }

func apply(words []string, options []Option) error {
	given := map[string]string{}
	for _, word := range words {
		name, value, hasValue := strings.Cut(word, "=")
		i := slices.IndexFunc(options, func(o Option) bool { return o.name == name })
		if i < 0 {
			return invalid("unknown word %.64q; known are %s", word, usage(options))
		}
		o := options[i]
		if !hasValue && o.usage != "" {
			return invalid("%s needs a value: %[1]s=%s", name, o.usage)
		}
		if !hasValue {
			value = "true"
		}
		if first, again := given[name]; again && first != value && !o.many {
			return invalid("%s is given twice, as %.64q and as %.64q", name, first, value)
		}
		given[name] = value
		if err := o.set(value); err != nil {
			return invalid("%s=%.64q: %w", name, value, err)
		}
	}
	return nil
}

func usage(options []Option) string {
	words := make([]string, len(options))
	for i, o := range options {
		words[i] = strings.TrimSuffix(o.name+"="+o.usage, "=")
	}
	return strings.Join(words, " ")
}

// Words splits a request, in any encoding that [Text] takes, at white space. Lines that start with # are comments.
// A value that starts with a double quote is a Go string: path="a b".
func Words(request []byte) ([]string, error) {
	return WordsFunc(request, cutWord)
}

// WordsFunc is [Words] with another syntax for one word. cut gets text that starts with a word, and returns that
// word and a shorter rest.
func WordsFunc(request []byte, cut func(text string) (word, rest string, err error)) ([]string, error) {
	text, err := Text(request)
	if err != nil {
		return nil, err
	}
	var words []string
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimLeft(line, Space); strings.HasPrefix(line, "#") {
			continue
		}
		for line != "" {
			word, rest, err := cut(line)
			if err != nil {
				return nil, Final(err)
			}
			words, line = append(words, word), strings.TrimLeft(rest, Space)
		}
	}
	return words, nil
}

func cutWord(text string) (word, rest string, err error) {
	end := strings.IndexAny(text, Space)
	if end < 0 {
		end = len(text)
	}
	name, value, _ := strings.Cut(text[:end], "=")
	if !strings.HasPrefix(value, `"`) {
		return text[:end], text[end:], nil
	}
	return CutQuoted(text, len(name)+1)
}

// CutQuoted cuts the word at the start of text, which is a Go string in double quotes from text[quote] to its end.
func CutQuoted(text string, quote int) (word, rest string, err error) {
	quoted, err := strconv.QuotedPrefix(text[quote:])
	rest = text[quote+len(quoted):]
	switch {
	case err != nil:
		return "", "", invalid(`%.64q: the quote is not closed, or a backslash is not written as \\`, text)
	case !utf8.ValidString(quoted): // Unquote would replace such bytes
		return "", "", invalid(`%.64q: invalid UTF-8 in quotes; write such bytes like \xff`, text)
	case rest != "" && !strings.Contains(Space, rest[:1]):
		return "", "", invalid(`%.64q: text follows the closing quote; write a quote in a value as \"`, text)
	}
	value, err := strconv.Unquote(quoted)
	return text[:quote] + value, rest, err
}

// Fields splits a line at [Space].
func Fields(line string) []string {
	return strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(Space, r) })
}
