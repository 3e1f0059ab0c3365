package lines

import (
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// A Verb is the first word of a command.
type Verb struct {
	Name  string
	Usage string // the words after it; it starts with "[" if all are optional
	// CheckBare, if set, lets the verb wait for more although it is a command by itself. It returns the error that
	// this command would have.
	CheckBare func(context.Context) error
}

// Verbs is the [Grammar] of commands that start with a verb, and of comments.
type Verbs []Verb

// joiners are what a format string has before a value within a word, as in "label zone={}".
const joiners = "=:,-_"

// Judge implements [Grammar]. What cannot become a command is Whole, so that running it reports the error.
func (vs Verbs) Judge(ctx context.Context, line string, cut bool) (Verdict, error) {
	words := strict.Fields(line)
	v, known := vs.find(words[0])
	bare, spaced, comment := len(words) == 1, EndsInSpace(line), words[0][0] == '#'
	switch {
	case strings.HasPrefix("\ufeff", line):
		return Partial, nil
	case comment && (cut || spaced || line == "#"):
		return Partial, nil
	case comment:
		return Doubtful, nil
	case !known && bare && !spaced && (cut || len(line) == 1) && vs.anyStartsWith(words[0]):
		return Partial, nil
	case !known:
		return Whole, nil
	case bare && !cut && !spaced && v.CheckBare == nil && IgnoresClose(ctx):
		return Whole, nil
	case cut, bare && v.Usage != "" && (spaced || v.Usage[0] != '['):
		return Partial, nil
	case bare && v.CheckBare != nil:
		return Doubtful, v.CheckBare(ctx)
	case spaced && (bare || v.takesMoreThan(len(words)-1)), !spaced && endsInWord(words[len(words)-1]):
		return Doubtful, nil
	case strings.HasSuffix(line, ` "`) && strings.Count(line, `"`)%2 == 1:
		return Doubtful, nil
	}
	return Whole, nil
}

// IgnoresClose tells whether the error of a missing argument would be lost unless the write returns it. Shells ignore
// close(2), and the last close of a process that the daemon cannot see is not recognised.
func IgnoresClose(ctx context.Context) bool {
	writer, _ := dc.PrincipalOf(ctx)
	program, known := caller.Program(writer.PID)
	return !known || slices.Contains([]string{"sh", "bash", "dash", "busybox", "zsh", "ksh"}, program)
}

// Begins implements [Grammar].
func (vs Verbs) Begins(previous, next string) bool {
	words, before := strict.Fields(next), strict.Fields(previous)
	if vs.anyStartsWith(strings.TrimLeft(previous, strict.Space) + words[0]) { // "un" and "drain"
		return false
	}
	if len(words) == 1 && len(before) > 1 && !EndsInSpace(previous) && endsInWord(before[len(before)-1]) {
		return false // "label state=" and "drain"
	}
	_, known := vs.find(words[0])
	return known || next[0] == '#'
}

func (vs Verbs) find(name string) (Verb, bool) {
	if i := slices.IndexFunc(vs, func(v Verb) bool { return v.Name == name }); i >= 0 {
		return vs[i], true
	}
	return Verb{}, false
}

func (vs Verbs) anyStartsWith(prefix string) bool {
	return slices.ContainsFunc(vs, func(v Verb) bool { return strings.HasPrefix(v.Name, prefix) })
}

func (v Verb) takesMoreThan(args int) bool {
	return args < len(strings.Fields(v.Usage)) || strings.Contains(v.Usage, "...")
}

// endsInWord tells whether a word ends in a joiner, or within a UTF-8 sequence.
func endsInWord(word string) bool {
	last := len(word) - 1
	for last > 0 && !utf8.RuneStart(word[last]) {
		last--
	}
	return !utf8.FullRuneInString(word[last:]) || last > 0 && strings.Contains(joiners, word[last:])
}
