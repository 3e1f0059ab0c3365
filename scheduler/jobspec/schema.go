package jobspec

import (
	"encoding/json"
	"maps"
	"strings"
)

type object = map[string]any

// Schema is the JSON Schema of a spec in YAML, for editors. It knows keys and forms; Parse refuses more.
func Schema() ([]byte, error) {
	all := keysSchema(defaultKeys())
	for alias, name := range aliases {
		all["properties"].(object)[alias] = object{"$ref": "#/properties/" + name}
	}
	all["$schema"], all["title"] = "https://json-schema.org/draft/2020-12/schema", "A job of /dc/jobs"
	b, err := json.MarshalIndent(all, "", "  ")
	return append(b, '\n'), err
}

// keysSchema describes a mapping of these keys.
func keysSchema(keys []key) object {
	closed := func(properties object) object {
		return object{"type": "object", "additionalProperties": false, "properties": properties}
	}
	sections := map[string]object{"": {}}
	for _, k := range keys {
		section, name, nested := strings.Cut(k.name, ".")
		if !nested {
			section, name = "", k.name
		}
		if sections[section] == nil {
			sections[section] = object{}
			sections[""][section] = closed(sections[section])
		}
		sections[section][name] = k.schema()
	}
	return closed(sections[""])
}

func (k *key) schema() object {
	o := object{"description": k.doc, "type": map[form]any{
		textForm: "string", durationForm: "string", numberForm: "integer", flagForm: "boolean",
		amountForm: []string{"number", "string"},
		listForm:   []string{"array", "string"}, commandForm: []string{"array", "string"}, mapForm: []string{"object", "array", "string"},
	}[k.form]}
	switch items := k.get(); {
	case k.name == "type":
		o["enum"] = kinds
	case k.name == "oom":
		o["enum"], o["default"] = []string{"report", "fail"}, items[0]
	case k.name == "disconnected":
		o["enum"], o["default"] = []string{"kill", "keep"}, items[0]
	case k.form == volumesForm:
		o["type"], o["additionalProperties"] = []string{"object", "array", "string"}, fieldsSchema(new(Volume).fields())
	case k.form == metricsForm:
		maps.Copy(o, fieldsSchema(new(Spec).metricsFields()))
	case k.form == routesForm:
		route := fieldsSchema(new(Route).fields())
		delete(o, "type")
		o["anyOf"] = []object{route, {"type": "array", "items": route}}
	case k.form == programsForm:
		delete(o, "type")
		maps.Copy(o, programsSchema(k.name == "sidecars"))
	case k.name == "expose":
		o["enum"], o["default"] = []string{"ports", "all"}, items[0]
	case k.name == "time" || k.name == "array" || k.name == "user" || k.name == "stop-signal":
		o["type"] = []string{"string", "integer"}
	case k.form == numberForm && items[0] != "" || k.form == flagForm:
		o["default"] = json.RawMessage(items[0])
	case len(items) == 1 && items[0] != "" && items[0] != "0s":
		o["default"] = items[0]
	}
	return o
}
