package jobspec

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
)

// at is where in a spec something stands.
type at struct{ line, column int }

func refuse(where at, format string, args ...any) error {
	return dc.Errorf(dc.Invalid, "job.parse", "", "line %d, column %d: %s", where.line, where.column, fmt.Sprintf(format, args...))
}

type parser struct {
	spec  *Spec
	keys  []key
	seen  map[string]at // keys and sections
	items map[string]int
}

// Parse reads a script with directives (it begins with #!) or YAML. The error is a dc.Invalid that names line and column, or dc.TooLarge for a text over
// dc.MaxSpecBytes.
func Parse(text []byte) (*Spec, error) {
	switch {
	case len(text) > dc.MaxSpecBytes:
		return nil, dc.Errorf(dc.TooLarge, "job.parse", "", "a spec of %d bytes exceeds the limit of %d KiB (MaxSpecBytes); keep large scripts and data in /dc/data", len(text), dc.MaxSpecBytes/dc.KiB)
	case len(bytes.TrimSpace(text)) == 0:
		return nil, refuse(at{1, 1}, "the spec is empty: write a script that begins with #!, or YAML")
	case bytes.IndexByte(text, 0) >= 0:
		return nil, refuse(at{1, 1}, "the spec holds a NUL byte: it is neither a script nor YAML")
	}
	s := defaults()
	p := &parser{spec: s, keys: s.keys(), seen: map[string]at{}, items: map[string]int{}}
	read := p.yaml
	if isScript(text) {
		read = p.script
	}
	if err := read(text); err != nil {
		return nil, err
	}
	if err := p.check(); err != nil {
		return nil, err
	}
	return s, nil
}

// Accept parses a spec and gives the text that is kept of it: a script as it is, YAML in its canonical form.
func Accept(text []byte) (*Spec, []byte, error) {
	s, err := Parse(text)
	if err == nil && !isScript(text) {
		text = s.YAML()
		s, err = Parse(text) // it may have grown over the limit
	}
	return s, text, err
}

func isScript(text []byte) bool { return bytes.HasPrefix(text, []byte("#!")) }

// script reads `#dc key=value ...` lines from the comments at the head of a script.
func (p *parser) script(text []byte) error {
	p.spec.Script = string(text)
	line := 0
	for l := range strings.Lines(p.spec.Script) {
		line++
		l = strings.TrimRight(l, "\r\n")
		if l != "" && l[0] != '#' {
			break
		}
		if !strings.HasPrefix(l, "#dc ") && !strings.HasPrefix(l, "#dc\t") {
			continue
		}
		words, err := directiveWords(line, l)
		if err != nil {
			return err
		}
		for _, w := range words {
			if err := p.directive(w.at, string(w.text)); err != nil {
				return err
			}
		}
	}
	return nil
}

type word struct {
	at   at
	text []rune
}

// directiveWords splits what follows #dc at white space; a value may be in single or double quotes.
func directiveWords(line int, l string) (words []*word, err error) {
	var w *word
	var quote rune
	for i, r := range []rune(l)[len("#dc"):] {
		switch {
		case quote == 0 && (r == ' ' || r == '\t'):
			w = nil
			continue
		case w == nil && r == '#':
			return words, nil
		case w == nil:
			w = &word{at: at{line, len("#dc") + i + 1}}
			words = append(words, w)
		}
		switch {
		case r == quote:
			quote = 0
		case quote == 0 && (r == '\'' || r == '"'):
			quote = r
		default:
			w.text = append(w.text, r)
		}
	}
	if quote != 0 {
		return nil, refuse(w.at, "a quote %c is not closed", quote)
	}
	return words, nil
}

func (p *parser) directive(where at, text string) error {
	name, v, valued := strings.Cut(strings.TrimPrefix(text, "--"), "=")
	k, err := p.find(where, name)
	switch {
	case err != nil:
		return err
	case !valued && k.form != flagForm:
		return refuse(where, "%q is not KEY=VALUE", text)
	case !valued:
		v = "true"
	}
	return p.setLine(where, k, v)
}

// find gives the key of a name, and notes where it stands.
func (p *parser) find(where at, name string) (*key, error) {
	name = cmp.Or(aliases[name], name)
	section, _, _ := strings.Cut(name, ".")
	if i := slices.IndexFunc(p.keys, func(k key) bool { return k.name == name }); i >= 0 {
		p.seen[name], p.seen[section] = where, where
		return &p.keys[i], nil
	}
	known := p.section(section)
	if known == nil {
		for _, k := range p.keys {
			first, _, _ := strings.Cut(k.name, ".")
			known = append(known, first)
		}
		name = section
	}
	return nil, refuse(where, "unknown key %.80q; %s", name, suggest(name, slices.Compact(known)))
}

// section lists the keys of a section; nil if it is none.
func (p *parser) section(name string) (keys []string) {
	for _, k := range p.keys {
		if rest, ok := strings.CutPrefix(k.name, name); ok && strings.HasPrefix(rest, ".") {
			keys = append(keys, k.name)
		}
	}
	return keys
}

// setLine sets a key from a single text.
func (p *parser) setLine(where at, k *key, line string) error {
	items := []string{line}
	switch {
	case k.form == commandForm:
		items = []string{"/bin/sh", "-c", line}
	case k.form == listForm, k.form == mapForm && k.name != "env":
		items = strings.Split(strings.ReplaceAll(line, ", ", ","), ",")
	}
	for _, item := range items {
		if err := p.set(where, k, item); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) set(where at, k *key, item string) error {
	if p.items[k.name]++; p.items[k.name] > MaxItems && k.form != commandForm {
		return refuse(where, "%s: more than %d items (MaxItems)", k.name, MaxItems)
	}
	if err := k.set(item); err != nil {
		return refuse(where, "%s: %v", k.name, err)
	}
	return nil
}

// suggest names the word within two edits of a wrong one, or else all.
func suggest(wrong string, words []string) string {
	wrong = wrong[:min(len(wrong), MaxNameLength)]
	best := slices.MinFunc(words, func(a, b string) int { return distance(wrong, a) - distance(wrong, b) })
	if distance(wrong, best) <= 2 {
		return fmt.Sprintf("did you mean %q?", best)
	}
	return "known are " + strings.Join(words, " ")
}

// distance is Levenshtein's.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			diagonal, row[j+1] = row[j+1], min(diagonal+cost, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
