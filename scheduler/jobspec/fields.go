package jobspec

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// Volumes and routes are mappings within a key. Their fields are described like the keys of a spec.

// setFields reads the mapping m, which is in that key. Its errors begin with what.
func (p *parser) setFields(keyName, what string, fields []key, m *yaml.Node) error {
	var names, said []string
	for _, f := range fields {
		names = append(names, f.name)
	}
	for pair := range slices.Chunk(m.Content, 2) {
		name, n := pair[0].Value, pair[1]
		var err error
		switch i := slices.Index(names, name); {
		case i < 0:
			err = fmt.Errorf("unknown key; %s", suggest(name, names))
		case slices.Contains(said, name):
			err = errors.New("given twice")
		case n.Kind != yaml.ScalarNode || isNull(n) || n.Value == "":
			err = errors.New("want a single value")
		case n.Tag == "!!bool" && fields[i].form == flagForm:
			err = fields[i].set(strings.ToLower(n.Value))
		default:
			p.checkTag(keyName, n)
			err = fields[i].set(n.Value)
		}
		if err != nil {
			return refuse(place(pair[0]), "%s: %.40s: %v", what, name, err)
		}
		said = append(said, name)
	}
	return nil
}

// flowFields writes the fields that are set as a mapping.
func flowFields(fields []key) string {
	var said []string
	for _, f := range fields {
		if text := f.get()[0]; text != "" && (f.form != flagForm || text == "true") {
			said = append(said, f.name+": "+quote(text))
		}
	}
	return "{" + strings.Join(said, ", ") + "}"
}

// fieldsSchema describes such a mapping, or its short form.
func fieldsSchema(fields []key) object {
	properties := object{}
	for _, f := range fields {
		properties[f.name] = f.schema()
	}
	return object{"type": []string{"object", "string"}, "additionalProperties": false, "properties": properties}
}
