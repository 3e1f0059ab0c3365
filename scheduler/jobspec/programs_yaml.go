package jobspec

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"missingos/srv/dc"
)

// This file reads and writes the items of before and sidecars. Each is read like a spec that has fewer keys.

// programKeys are the keys of a spec that a program has too. Only a sidecar has the checks.
var programKeys = strings.Fields(`command args image user env workdir tmpfs stop-signal init groups read-only cap-drop
	no-new-privileges tmpfs-options secret-env secret-paths`)

var checkProgramForm = matching(`^[a-z0-9][a-z0-9._-]{0,62}$`,
	"the name of a program: up to 63 lowercase letters, digits, dots, dashes and underscores")

func checkProgramName(name string) error {
	if name == CommandName {
		return errors.New("command stands for the task's own command; choose another name")
	}
	return checkProgramForm(name)
}

// keys are bound to the fields of p, in canonical order.
func (p *Program) keys() []key {
	all := []key{
		{"name", text(&p.Name, checkProgramName), "the program's name in status, the log, ps and exec"},
		{"volumes", p.volumes(), "PATH: TARGET[:ro], the only volumes and scratch directories that it has, and where"},
	}
	for _, k := range p.Own.keys() {
		section, _, _ := strings.Cut(k.name, ".")
		isCheck := (section == "health" || section == "live") && k.name != "health.disable"
		if slices.Contains(programKeys, k.name) || isCheck && p.Sidecar {
			all = append(all, k)
		}
	}
	return all
}

// programs has no set, because the parser reads the items: see [parser.setPrograms].
func (s *Spec) programs(sidecars bool) value {
	return value{form: programsForm, get: func() (all []string) {
		for _, p := range s.Programs {
			if p.Sidecar == sidecars {
				all = append(all, p.yaml())
			}
		}
		return all
	}}
}

// yaml is the canonical form, on one line.
func (p *Program) yaml() string {
	usual := (&Program{Sidecar: p.Sidecar, Own: defaults()}).keys()
	var said []string
	sections := map[string][]string{}
	for i, k := range p.keys() {
		items := k.get()
		empty := k.name == "args" && p.Own.Args != nil || k.name == "volumes" && p.Volumes != nil
		if slices.Equal(items, usual[i].get()) && !empty {
			continue
		}
		if section, name, nested := strings.Cut(k.name, "."); nested {
			sections[section] = append(sections[section], name+": "+flow(k.form, items))
		} else {
			said = append(said, k.name+": "+flow(k.form, items))
		}
	}
	for _, section := range []string{"health", "live"} {
		if sections[section] != nil {
			said = append(said, section+": {"+strings.Join(sections[section], ", ")+"}")
		}
	}
	return "{" + strings.Join(said, ", ") + "}"
}

// setProgramsLine reads the YAML in a directive of a script.
func (p *parser) setProgramsLine(where at, k *key, line string) error {
	var doc yaml.Node
	if err := yaml.Unmarshal([]byte(line), &doc); err != nil || len(doc.Content) == 0 {
		return refuse(where, "%s: %.60q is not a program such as {name: proxy, command: [./proxy]}", k.name, line)
	}
	var move func(n *yaml.Node)
	move = func(n *yaml.Node) {
		n.Line, n.Column = where.line, where.column
		for _, child := range n.Content {
			move(child)
		}
	}
	move(&doc)
	return p.setPrograms(k, doc.Content[0])
}

// setPrograms reads a list of programs, or a single one.
func (p *parser) setPrograms(k *key, v *yaml.Node) error {
	items := v.Content
	if v.Kind != yaml.SequenceNode {
		items = []*yaml.Node{v}
	}
	for _, item := range items {
		if item.Kind != yaml.MappingNode {
			return refuse(place(item), "%s: want a list of programs, such as [{name: proxy, command: [./proxy]}]",
				k.name)
		}
		if err := p.addProgram(k.name, item); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) addProgram(keyName string, item *yaml.Node) error {
	s, program := p.spec, &Program{Sidecar: keyName == "sidecars", Own: defaults()}
	own := newParser(nil, p.mode)
	own.spec, own.keys, own.json, own.itemOf = program.Own, program.keys(), p.json, keyName
	err := own.mapping("", item)
	if err == nil {
		err = own.checkArgs()
	}
	p.warnings, p.objection = append(p.warnings, own.warnings...), cmp.Or(p.objection, own.objection)
	switch {
	case err != nil:
		return err
	case program.Name == "":
		return refuse(place(item), "%s: a program needs a name", keyName)
	case s.Program(program.Name) != nil:
		return refuse(own.seen["name"], "%s: two programs are named %s", keyName, program.Name)
	case len(s.Programs) == dc.MaxPrograms:
		return refuse(place(item), "%s: more than %d programs in before and sidecars (MaxPrograms)",
			keyName, dc.MaxPrograms)
	}
	if _, said := own.seen["volumes"]; said && program.Volumes == nil {
		program.Volumes = []ProgramVolume{}
	}
	at := len(s.Programs)
	if i := slices.IndexFunc(s.Programs, func(p *Program) bool { return p.Sidecar }); i >= 0 && !program.Sidecar {
		at = i
	}
	s.Programs, p.programs[program] = slices.Insert(s.Programs, at, program), own
	return nil
}

// adviseOnProgramKey says what to do about a key of a spec that a program lacks, or returns "".
func (p *parser) adviseOnProgramKey(name string) string {
	isName := func(k key) bool { return strings.HasPrefix(k.name+".", name+".") }
	switch {
	case p.itemOf == "" || !slices.ContainsFunc(defaultKeys(), isName):
		return ""
	case p.itemOf == "before" && (name == "health" || name == "live"):
		return fmt.Sprintf("%s is for sidecars; a program of before must succeed by itself", name)
	}
	return fmt.Sprintf("%s is not a key of an item of %s; all programs share that of their task", name, p.itemOf)
}

func programsSchema(sidecars bool) object {
	item := keysSchema((&Program{Sidecar: sidecars, Own: defaults()}).keys())
	item["required"] = []string{"name"}
	return object{"anyOf": []object{item, {"type": "array", "items": item, "maxItems": dc.MaxPrograms}}}
}
