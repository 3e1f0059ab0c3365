package jobspec

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"

	"gopkg.in/yaml.v3"

	"missingos/srv/dc/lazyregexp"
)

func place(n *yaml.Node) at { return at{max(n.Line, 1), max(n.Column, 1)} }

func (p *parser) yaml(text []byte) error {
	p.warnOfDirectives(string(text))
	if p.json = json.Valid(text); p.json {
		text = plainEscapes(text)
	}
	var doc, more yaml.Node
	dec := yaml.NewDecoder(bytes.NewReader(text))
	if err := dec.Decode(&doc); err != nil && !errors.Is(err, io.EOF) {
		if where, line := invalidUTF8(text); line != "" {
			return refuse(where, "invalid UTF-8 in %.80q; save the spec as UTF-8", line)
		}
		where, lines := syntaxPlace(text, err), strings.Split(string(text), "\n")
		return refuse(where, "%s in %.60q (it is read as YAML; a script begins with #!)",
			libraryPrefix.ReplaceAllString(err.Error(), ""), lines[where.line-1])
	}
	if err := dec.Decode(&more); !errors.Is(err, io.EOF) {
		return refuse(place(&more), "a second document; submit one spec at a time")
	}
	if len(doc.Content) == 0 || doc.Content[0].Kind != yaml.MappingNode {
		return refuse(place(&doc), "a spec is KEY: VALUE lines, or a script whose very first characters are #!")
	}
	return p.mapping("", doc.Content[0])
}

var libraryPrefix = lazyregexp.New(`^yaml: (line \d+: )?`)

// syntaxPlace finds the character with which a text begins to have that error. The library tells no column.
func syntaxPlace(text []byte, err error) at {
	chars := bytes.Runes(text)
	before := string(chars[:sort.Search(len(chars), func(i int) bool {
		return fmt.Sprint(yaml.Unmarshal([]byte(string(chars[:i+1])), &yaml.Node{})) == err.Error()
	})])
	return at{strings.Count(before, "\n") + 1, utf8.RuneCountInString(before[strings.LastIndexByte(before, '\n')+1:]) + 1}
}

func (p *parser) mapping(prefix string, m *yaml.Node) error {
	for pair := range slices.Chunk(m.Content, 2) {
		if err := p.entry(place(pair[0]), prefix+pair[0].Value, pair[1]); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) entry(where at, name string, v *yaml.Node) error {
	if _, twice := p.seen[name]; twice {
		return refuse(where, "%s is given twice", name)
	}
	if _, twice := p.seen[aliases[name]]; twice {
		p.object(where, "%s is given twice, once as %s", aliases[name], name)
	}
	if keys := p.section(name); keys != nil && v.Kind != yaml.MappingNode {
		return refuse(place(v), "%s: want a mapping; its keys are %s", name, strings.Join(keys, " "))
	} else if keys != nil {
		return p.mapping(name+".", v)
	}
	k, err := p.find(where, name)
	if err != nil {
		return err
	}
	if p.submitted && isNull(v) && slices.Contains(nullable, name) {
		return nil
	}
	switch p.checkTag(name, v); {
	case v.Kind == yaml.AliasNode:
		return refuse(place(v), "%s: aliases are not read; write the value itself", name)
	case k.form == programsForm:
		return p.setPrograms(k, v)
	case v.Tag == "!!bool" && k.form == flagForm:
		return p.setLine(place(v), k, strings.ToLower(v.Value))
	case v.Tag == "!!float" && k.form == numberForm: // to JSON, 3.0 is a whole number
		return p.setLine(place(v), k, zeroFraction.ReplaceAllString(v.Value, ""))
	case v.Kind == yaml.ScalarNode:
		return p.setLine(place(v), k, v.Value)
	case v.Kind == yaml.MappingNode && k.form == metricsForm:
		return p.setMetrics(v)
	case k.form < listForm:
		return refuse(place(v), "%s: want a single value", name)
	case k.form == routesForm:
		return p.setRoutes(k, v)
	case v.Kind == yaml.SequenceNode:
		return p.setItems(k, v, 1)
	case v.Kind == yaml.MappingNode && k.form == mapForm:
		return p.setItems(k, v, 2)
	case v.Kind == yaml.MappingNode && k.form == volumesForm:
		return p.setVolumes(k, v)
	}
	return refuse(place(v), "%s: want a list, [a, b]", name)
}

var zeroFraction = lazyregexp.New(`\.0*$`)

// nullable are the keys for which null is the same as leaving them out. Elsewhere it is refused: a template that has
// lost its schedule, image or mounts must not run without them.
var nullable = []string{"name", "spread", "ports"}

func isNull(v *yaml.Node) bool { return v.ShortTag() == "!!null" }

// checkItem is checkTag for an item of a list or a mapping. A program's arguments and variables are text, so there a
// null in YAML may well be meant as it is written: [ffmpeg, -f, null].
func (p *parser) checkItem(k *key, name string, v *yaml.Node) {
	if isNull(v) && !p.json && (k.form == commandForm || k.name == "env") {
		p.warn(place(v), "%.80s: a null is read as the text %.20q; put it in quotes if that is meant", name, v.Value)
		return
	}
	p.checkTag(name, v)
}

// checkTag objects to a value whose text is not its meaning.
func (p *parser) checkTag(name string, v *yaml.Node) {
	switch tag := v.ShortTag(); {
	case isNull(v):
		p.object(place(v), "%s: null is not a value; leave it out, or put it in quotes if it is meant as text", name)
	case v.Style&yaml.TaggedStyle != 0 && !slices.Contains(plainTags, tag):
		p.object(place(v), "%s: the tag %.40s is not read", name, tag)
	}
}

var plainTags = []string{
	"!!str", "!!int", "!!float", "!!bool", "!!timestamp", "!!seq", "!!map",
	"!!python/tuple", "!!python/str", "!!python/unicode", // PyYAML's dump writes these
}

// setItems takes the items of a list, or with a width of 2 those of a mapping.
func (p *parser) setItems(k *key, v *yaml.Node, width int) error {
	if len(v.Content) == 0 && k.name == "mounts" {
		return refuse(place(v), "mounts: name at least one; without the key a task sees all that its owner does")
	}
	names := map[string]bool{}
	for item := range slices.Chunk(v.Content, width) {
		var parts []string
		for _, n := range item {
			if n.Kind != yaml.ScalarNode {
				return refuse(place(n), "%s: want a single value here; does it need quotes?", k.name)
			}
			switch {
			case width == 1:
				p.checkItem(k, k.name, n)
			case len(parts) == 0 && !isNull(n): // a variable may be called NULL
				p.checkTag(k.name, n)
			case len(parts) == 1 && n.Value != "": // NAME: alone is an empty variable, or any port
				p.checkItem(k, k.name+"."+parts[0], n)
			}
			parts = append(parts, n.Value)
		}
		if width == 2 && strings.Contains(parts[0], "=") {
			p.object(place(item[0]), "%s: the name %.80q holds a =", k.name, parts[0])
		}
		if width == 2 && k.name == "env" && names[parts[0]] && p.given["env."+parts[0]].text != parts[1] {
			p.object(place(item[0]), "env.%.80s is given twice", parts[0])
		}
		names[parts[0]] = true
		if err := p.set(place(item[0]), k, strings.Join(parts, "=")); err != nil {
			return err
		}
	}
	return nil
}

// always are the keys that the canonical form shows even with their defaults.
var always = []string{"type", "count", "cpu", "memory", "retries", "priority"}

var defaultKeys = sync.OnceValue(func() []key { return defaults().keys() })

// YAML is the canonical form: keys in a fixed order, of which Parse gives s back.
func (s *Spec) YAML() (b []byte) {
	open := ""
	for i, k := range s.keys() {
		items := k.get()
		said := slices.Contains(always, k.name) || k.name == "args" && s.Args != nil
		if slices.Equal(items, defaultKeys()[i].get()) && !said {
			continue
		}
		section, name, nested := strings.Cut(k.name, ".")
		if !nested {
			b = fmt.Appendf(b, "%s: %s\n", k.name, flow(k.form, items))
			continue
		}
		if section != open {
			b, open = fmt.Appendf(b, "%s:\n", section), section
		}
		b = fmt.Appendf(b, "  %s: %s\n", name, flow(k.form, items))
	}
	return b
}

func flow(f form, items []string) string {
	for i, item := range items {
		switch name, v, _ := strings.Cut(item, "="); f {
		case mapForm:
			items[i] = quote(name) + ": " + quote(v)
		case commandForm:
			items[i] = strconv.Quote(item)
		case volumesForm, routesForm, metricsForm, programsForm:
		default:
			items[i] = quote(item)
		}
	}
	switch f {
	case mapForm, volumesForm:
		return "{" + strings.Join(items, ", ") + "}"
	case listForm, commandForm, routesForm, programsForm:
		return "[" + strings.Join(items, ", ") + "]"
	}
	return items[0]
}

var plain = lazyregexp.New(`^[\w/][\w/.-]*$`)

func quote(v string) string {
	if plain.MatchString(v) && !strings.EqualFold(v, "null") {
		return v
	}
	return strconv.Quote(v)
}
