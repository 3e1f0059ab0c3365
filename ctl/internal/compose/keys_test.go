package compose

import (
	"encoding/json"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/schema"
	"github.com/compose-spec/compose-go/v2/types"
)

// fieldsOf lists the keys below a type of the library.
func fieldsOf(t reflect.Type, prefix string) (keys []string) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		return fieldsOf(t.Elem(), prefix)
	case reflect.Map:
		return fieldsOf(t.Elem(), prefix+"*.")
	case reflect.Struct:
		for f := range t.Fields() {
			switch name, _, _ := strings.Cut(f.Tag.Get("yaml"), ","); name {
			case "-", "#extensions":
			case "":
				keys = append(keys, fieldsOf(f.Type, prefix)...)
			default:
				keys = append(append(keys, prefix+name), fieldsOf(f.Type, prefix+name+".")...)
			}
		}
	}
	return keys
}

type schemaNode struct {
	Ref                           string                `json:"$ref"`
	Defs                          map[string]schemaNode `json:"$defs"`
	Properties, PatternProperties map[string]schemaNode
	AllOf, AnyOf, OneOf           []schemaNode
	Items                         *schemaNode
}

func (n schemaNode) keys(root *schemaNode, prefix string) (keys []string) {
	if n.Ref != "" {
		keys = root.Defs[path.Base(n.Ref)].keys(root, prefix)
	}
	if n.Items != nil {
		keys = append(keys, n.Items.keys(root, prefix)...)
	}
	for _, other := range slices.Concat(n.AllOf, n.AnyOf, n.OneOf) {
		keys = append(keys, other.keys(root, prefix)...)
	}
	for name, child := range n.Properties {
		keys = append(append(keys, prefix+name), child.keys(root, prefix+name+".")...)
	}
	for _, child := range n.PatternProperties {
		keys = append(keys, child.keys(root, prefix+"*.")...)
	}
	return keys
}

// A key could escape checkKeys in two ways: below a translated entry, or because the library has no field for it.
func TestNoKeyOfTheSchemaEscapesTheCheck(t *testing.T) {
	var root schemaNode
	if err := json.Unmarshal([]byte(schema.Schema), &root); err != nil {
		t.Fatal(err)
	}
	all, fields := root.keys(&root, ""), fieldsOf(reflect.TypeFor[types.Project](), "")
	sections := map[string]keySet{
		"services": serviceKeys, "volumes": volumeKeys, "networks": networkKeys,
		"secrets": fileKeys, "configs": fileKeys,
	}
	if !slices.Contains(all, "services.*.depends_on.*.restart") {
		t.Fatalf("the schema was not read: %q", all)
	}
	for _, full := range all {
		section, _, _ := strings.Cut(full, ".")
		key, below := strings.CutPrefix(full, section+".*.")
		set, checked := sections[section]
		parent := key[:max(0, strings.LastIndex(key, "."))]
		switch {
		case !checked && !slices.Contains(strings.Fields("version name include jobs models"), section):
			t.Errorf("%s is new at the top level", full)
		case !checked || !below:
		case strings.HasPrefix(key, "build."), key == "external.name": // it has buildKeys; turned into name
		case slices.ContainsFunc(set.translated, func(entry string) bool { return strings.HasPrefix(key, entry+".") }):
			t.Errorf("%s is below a translated entry; list it", full)
		case (parent == "" || set.hasKeysBelow(parent)) && !slices.Contains(fields, full):
			t.Errorf("the library drops %s", full)
		}
	}
}

func TestWhatHasNoEffectIsNamed(t *testing.T) {
	for keys, key := range map[string]string{
		`network_mode: host, ports: ["80:80"]`:                        "ports",
		`ports: [{target: 80, name: web}]`:                            "ports.name",
		`attach: false`:                                               "attach",
		`stop_grace_period: 1h`:                                       "stop_grace_period",
		`cap_add: [NET_RAW]`:                                          "cap_add",
		`cap_drop: [CHWON]`:                                           "cap_drop",
		`security_opt: ["seccomp:unconfined"]`:                        "security_opt",
		`healthcheck: {retries: 5000}`:                                "healthcheck.retries",
		`deploy: {restart_policy: {max_attempts: 2}}`:                 "deploy.restart_policy",
		`deploy: {x-dc: {priority: 1}}`:                               "deploy.x-dc",
		`volumes: [{type: volume, target: /a, volume: {subpath: b}}]`: "volumes.volume.subpath",
	} {
		app := mustTranslate(t, t.TempDir(), "services: {a: {image: a, "+keys+"}}")
		if len(app.Warnings) != 1 || !strings.HasPrefix(app.Warnings[0], "services.a."+key+":") {
			t.Errorf("%s: got %q", keys, app.Warnings)
		}
	}
	const service = "services: {a: {image: a, volumes: [db:/v]}}\n"
	app := mustTranslate(t, t.TempDir(), service+"volumes: {db: {}}\nmodels: {m: {model: m}}\nx-dc: {priority: 1}\n"+
		"networks: {default: {enable_ipv4: false, x-dc: 1}}")
	if len(app.Warnings) != 4 {
		t.Errorf("got %q", app.Warnings)
	}
	if _, err := translate(t, t.TempDir(), service+"volumes: {db: {x-dc: {exclusive: true, dsik: 1G}}}"); err == nil {
		t.Error("an unknown key of a volume's x-dc was accepted")
	}
}
