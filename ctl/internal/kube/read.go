package kube

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
)

// Limits of one conversion. The first two also count what aliases repeat.
const (
	maxInputBytes = 32 * dc.MiB
	maxFields     = 1 << 20
	maxDepth      = 200
	maxWorkloads  = 500
)

// stdin is how a user names standard input.
const stdin = "-"

// Manifests are the objects of some files.
type Manifests struct {
	names   []string // as the user gave them
	objects []*object
	budget  budget

	inputBytes, valueBytes, fields int
}

// Read reads files, the files below directories other than skip, and for "-" input.
func Read(names []string, input io.Reader, skip string) (*Manifests, error) {
	m := &Manifests{names: names, budget: maxWork}
	for _, name := range names {
		var err error
		if name == stdin {
			err = m.add("(standard input)", input)
		} else if info, _ := os.Stat(name); info != nil && info.IsDir() {
			err = m.addDir(name, skip)
		} else {
			err = m.addFile(name)
		}
		if err != nil {
			return nil, err
		}
	}
	if len(m.objects) == 0 {
		return nil, errors.New("the input has no manifest")
	}
	return m, nil
}

func (m *Manifests) addDir(dir, skip string) error {
	skipped, _ := os.Stat(skip)
	return filepath.WalkDir(dir+"/", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == dir+"/" {
			return err
		}
		if entry.IsDir() {
			if info, _ := os.Stat(name); os.SameFile(info, skipped) || strings.HasPrefix(entry.Name(), ".") {
				return fs.SkipDir
			}
			return nil
		}
		if !slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name))) {
			return nil
		}
		return m.addFile(name)
	})
}

func (m *Manifests) addFile(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	return m.add(name, file)
}

func (m *Manifests) add(file string, r io.Reader) error {
	text, err := io.ReadAll(io.LimitReader(r, int64(maxInputBytes-m.inputBytes+1)))
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if m.inputBytes += len(text); m.inputBytes > maxInputBytes {
		return fmt.Errorf("%s: the manifests have more than %d MiB (maxInputBytes)", file, maxInputBytes/dc.MiB)
	}
	for decoder := yaml.NewDecoder(bytes.NewReader(asYAML(text))); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); err == io.EOF {
			return nil
		} else if err != nil {
			return syntaxError(file, text, err)
		}
		root := &field{line: document.Content[0].Line}
		if err := m.fill(root, document.Content[0], 0); err != nil {
			return fmt.Errorf("%s:%d: %w", file, root.line, err)
		}
		m.addObject(file, root)
	}
}

var jsonEscape = lazyregexp.New(`\\u[dD][89abAB]\w\w\\u\w{4}|\\.`)

// asYAML replaces the two escapes of JSON that the parser of YAML lacks: \/ and pairs of surrogates.
func asYAML(text []byte) []byte {
	if !json.Valid(bytes.TrimPrefix(text, []byte("\ufeff"))) {
		return text
	}
	return []byte(jsonEscape.ReplaceAllStringFunc(string(text), func(escape string) string {
		if escape == `\/` || len(escape) > 2 {
			_ = json.Unmarshal([]byte(`"`+escape+`"`), &escape) // it is part of a valid text
		}
		return escape
	}))
}

func syntaxError(file string, text []byte, err error) error {
	why := strings.TrimPrefix(err.Error(), "yaml: ")
	if strings.Contains(why, "'") && strings.Contains(why, "anchor") { // it may quote a password that begins with *
		why = "an alias has no anchor; quote values that begin with *"
	}
	if bytes.Contains(text, []byte("{{")) {
		why += "; if this is a chart's template, convert the output of helm template"
	}
	return fmt.Errorf("%s: %s", file, why)
}

// fill copies a node into f, with its aliases and merge keys resolved.
func (m *Manifests) fill(f *field, n *yaml.Node, depth int) error {
	m.fields, m.valueBytes = m.fields+1, m.valueBytes+len(f.name)+len(n.Value)
	switch {
	case depth > maxDepth:
		return fmt.Errorf("the manifest is nested more than %d deep (maxDepth), or an alias contains itself", maxDepth)
	case m.fields > maxFields || m.valueBytes > 2*maxInputBytes:
		return fmt.Errorf("with their aliases, the manifests have more than %d fields (maxFields) or %d MiB",
			maxFields, 2*maxInputBytes/dc.MiB)
	case n.Kind == yaml.AliasNode:
		return m.fill(f, n.Alias, depth+1)
	case n.Kind == yaml.MappingNode:
		return m.fillMapping(f, n, depth)
	case n.Kind == yaml.SequenceNode:
		f.shape = list
		for i, child := range n.Content {
			item := &field{parent: f, name: fmt.Sprintf("[%d]", i), line: child.Line}
			if err := m.fill(item, child, depth+1); err != nil {
				return err
			}
			f.items = append(f.items, item)
		}
	case n.ShortTag() != "!!null":
		f.shape, f.value = scalar, n.Value
	}
	return nil
}

// fillMapping keeps both fields of a key that is given twice. The last one counts, so the other is left over.
func (m *Manifests) fillMapping(f *field, n *yaml.Node, depth int) error {
	f.shape = mapping
	var merged []*field
	has := map[string]*field{}
	for pair := range slices.Chunk(n.Content, 2) {
		key := cmp.Or(pair[0].Alias, pair[0])
		if key.Kind != yaml.ScalarNode {
			return fmt.Errorf("line %d has a key that is no text; for a chart, convert the output of helm template",
				key.Line)
		}
		item := &field{parent: f, name: key.Value, line: pair[0].Line}
		if err := m.fill(item, pair[1], depth+1); err != nil {
			return err
		}
		switch {
		case key.ShortTag() != "!!merge":
			if earlier := has[item.name]; earlier != nil {
				earlier.repeated = true
			}
			f.items, has[item.name] = append(f.items, item), item
		case item.shape == list:
			for _, source := range item.items {
				merged = append(merged, source.items...)
			}
		default:
			merged = append(merged, item.items...)
		}
	}
	for _, item := range merged {
		if has[item.name] == nil {
			item.parent, f.items, has[item.name] = f, append(f.items, item), item
		}
	}
	return nil
}

func (m *Manifests) addObject(file string, root *field) {
	if root.empty() {
		return
	}
	o := newObject(file, root)
	items := root
	if root.shape == mapping && strings.HasSuffix(o.kind, "List") {
		items = root.get("items")
	}
	if items.shape != list {
		m.objects = append(m.objects, o)
		return
	}
	for _, item := range items.items {
		item.parent = nil
		m.addObject(file, item)
	}
}
