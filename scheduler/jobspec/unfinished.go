package jobspec

import (
	"bytes"
	"slices"
	"strings"
	"unicode"

	"gopkg.in/yaml.v3"

	"missingos/srv/dc/lazyregexp"
)

// AlwaysRefused tells that [Read] refuses every spec which begins with these whole lines of UTF-8. It is false in
// doubt, such as within brackets that are still open.
func AlwaysRefused(lines []byte) bool {
	text, _ := decode(lines) // only UTF-16 can fail
	switch {
	case bytes.IndexByte(text, 0) >= 0:
		return true
	case isScript(text): // a later #dc line can make up for an option of sbatch, so those are left out
		p := newParser(text, mode{submitted: true})
		return p.scriptLines(text) != nil || p.objection != nil
	}
	var doc yaml.Node
	plain := plainEscapes(text)
	if err := yaml.Unmarshal(plain, &doc); err != nil {
		return misplacedToken.MatchString(err.Error())
	} else if len(doc.Content) == 0 {
		return false
	}
	switch root := doc.Content[0]; {
	case root.Kind != yaml.MappingNode: // a key cannot have several lines
		return root.Kind != yaml.ScalarNode || root.Value != ""
	case root.Style&yaml.FlowStyle != 0: // only comments can follow, and those keep it from being read as JSON
		return isRefused(text) && isRefused(append(slices.Clip(text), "#\n"...))
	case explicitKey.Match(text):
		return false
	}
	if !bytes.Equal(plain, text) { // only JSON is read with its escapes replaced
		doc = yaml.Node{}
		if yaml.Unmarshal(text, &doc) != nil {
			return false
		}
	}
	p := newParser(text, mode{submitted: true})
	return p.unfinished("", doc.Content[0]) != nil || p.objection != nil
}

var (
	// misplacedToken matches the syntax errors that the end of a text cannot cause.
	misplacedToken = lazyregexp.New(`(mapping values|block sequence entries) are not allowed in this context|` +
		`did not find expected key|cannot start any token|tab character that violates indentation`)
	// explicitKey matches YAML's other form of a key, which may go on in the next line.
	explicitKey = lazyregexp.New(`(?m)^\s*\?`)
)

func isRefused(text []byte) bool {
	p, err := parseText(text, mode{sbatch: true, submitted: true})
	return err != nil || p.objection != nil
}

// unfinished is mapping for one whose last value may go on in further lines.
func (p *parser) unfinished(prefix string, m *yaml.Node) error {
	last := len(m.Content) - 2
	if err := p.mapping(prefix, &yaml.Node{Content: m.Content[:last]}); err != nil {
		return err
	}
	where, name, v := place(m.Content[last]), prefix+m.Content[last].Value, m.Content[last+1]
	closed := v.Style&(yaml.FlowStyle|yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) != 0
	isSection := p.section(name) != nil
	switch _, twice := p.seen[name]; {
	case closed || twice || p.isOneWord(name, v):
		return p.entry(where, name, v)
	case isSection && v.Kind == yaml.MappingNode:
		return p.unfinished(name+".", v)
	case isSection:
		return nil
	}
	_, err := p.find(where, name)
	return err
}

// isOneWord tells that a further line, which would add a space and more text, cannot make a key's value right.
func (p *parser) isOneWord(name string, v *yaml.Node) bool {
	i := slices.IndexFunc(p.keys, func(k key) bool { return k.name == name })
	if i < 0 || v.Kind != yaml.ScalarNode || v.Style != 0 || v.Value == "" {
		return false
	}
	switch p.keys[i].form {
	case numberForm, flagForm:
		return true
	case amountForm, durationForm: // a unit may follow a number
		return !strings.ContainsFunc(v.Value, unicode.IsDigit)
	}
	return name == "name" || name == "type"
}
