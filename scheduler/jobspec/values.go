package jobspec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// A form is how a value is written.
type form int

const (
	textForm form = iota
	durationForm
	numberForm
	amountForm // a number, perhaps with a unit
	flagForm
	metricsForm // a single value or a mapping; get gives YAML
	listForm
	commandForm  // a list, or a line for the shell
	mapForm      // its items are NAME=VALUE
	volumesForm  // a mapping of mappings: set takes the short form of an item, and get gives YAML
	routesForm   // a mapping or a list of them; set and get are as for volumesForm
	programsForm // a mapping or a list of them, each read like a spec; get gives YAML
)

// A value reads and writes one field. Of lists and mappings set takes one item and get gives all.
type value struct {
	form form
	set  func(string) error
	get  func() []string
}

func scalar[T any](f form, p *T, parse func(string) (T, error), format func(T) string) value {
	return value{f, func(v string) (err error) { *p, err = parse(v); return err }, func() []string { return []string{format(*p)} }}
}

func list[T any](f form, p *[]T, parse func(string) (T, error), format func(T) string) value {
	set := func(v string) error {
		item, err := parse(v)
		*p = append(*p, item)
		return err
	}
	return value{f, set, func() (all []string) {
		for _, item := range *p {
			all = append(all, format(item))
		}
		return all
	}}
}

func same(v string) string { return v }

func text(p *string, check func(string) error) value {
	return scalar(textForm, p, func(v string) (string, error) { return v, check(v) }, same)
}

func number(p *int, least, most int) value {
	return scalar(numberForm, p, func(v string) (int, error) { return parseInt(v, least, most) }, strconv.Itoa)
}

func parseInt(v string, least, most int) (int, error) {
	n, err := strconv.Atoi(v)
	if err != nil || n < least || n > most {
		return 0, fmt.Errorf("%q is not a whole number between %d and %d", v, least, most)
	}
	return n, nil
}

func boolean(p *bool) value {
	return scalar(flagForm, p, func(v string) (bool, error) {
		if v != "true" && v != "false" {
			return false, fmt.Errorf("%q is neither true nor false", v)
		}
		return v == "true", nil
	}, strconv.FormatBool)
}

// negated is a flag that is true by default.
func negated(p *bool) value {
	set := func(v string) error {
		err := boolean(p).set(v)
		*p = !*p
		return err
	}
	return value{flagForm, set, func() []string { return []string{strconv.FormatBool(!*p)} }}
}

func script(p *string) value {
	return scalar(textForm, p, func(v string) (string, error) { return unixLines(v), checkScript(v) }, same)
}

func command(p *[]string) value {
	return list(commandForm, p, func(v string) (string, error) { return v, nil }, same)
}

func constraints(p *[]Constraint) value { return list(listForm, p, parseConstraint, Constraint.String) }

var kinds = []string{"batch", "array", "service", "system", "each", "cron", mapReduceType}

func (s *Spec) kind() value {
	return scalar(textForm, &s.Kind, func(v string) (work.Job_Kind, error) {
		if !slices.Contains(kinds, v) {
			return 0, fmt.Errorf("unknown type %q; %s", v, suggest(v, kinds))
		}
		s.MapReduce.Enabled = v == mapReduceType
		return work.Job_Kind(work.Job_Kind_value[strings.ToUpper(v)]), nil // array and mapreduce are batches
	}, func(k work.Job_Kind) string {
		if s.MapReduce.Enabled {
			return mapReduceType
		}
		return work.Word(k)
	})
}

var slurmConditions = map[string]string{"afterok": "succeeded", "afternotok": "failed", "afterany": "ended"}

// splitDependencies turns Slurm's afterok:A:B into afterok:A and afterok:B.
func splitDependencies(items []string) (all []string) {
	for _, item := range items {
		condition, names, _ := strings.Cut(item, ":")
		if slurmConditions[condition] == "" || names == "" {
			all = append(all, item)
			continue
		}
		for name := range strings.SplitSeq(names, ":") {
			all = append(all, condition+":"+name)
		}
	}
	return all
}

func (s *Spec) after() value {
	return list(listForm, &s.After, func(v string) (Dependency, error) {
		name, on, both := strings.Cut(v, ":")
		if ours, ok := slurmConditions[name]; ok && both {
			name, on = on, ours
		}
		n, ok := work.Dependency_On_value[strings.ToUpper(cmp.Or(on, "succeeded"))]
		switch {
		case !ok:
			return Dependency{}, fmt.Errorf("%q is not NAME, NAME:failed or NAME:ended", v)
		case slices.ContainsFunc(s.After, func(d Dependency) bool { return d.Name == name }):
			return Dependency{}, fmt.Errorf("%s is given twice", name)
		}
		return Dependency{name, work.Dependency_On(n)}, checkName(name)
	}, func(d Dependency) string { return d.Name + ":" + work.Word(d.On) })
}

func (s *Spec) input() value {
	return list(listForm, &s.Input, func(v string) (string, error) { return v, checkDataPath(v) }, same)
}

func portList(ports *[]Port) value {
	return list(mapForm, ports, func(v string) (Port, error) {
		name, digits, _ := strings.Cut(v, "=")
		n, err := parseInt(cmp.Or(digits, "0"), 0, dc.FirstDynamicPort-1)
		switch {
		case slices.ContainsFunc(*ports, func(p Port) bool { return p.Name == name || n != 0 && p.Number == n }):
			err = fmt.Errorf("%s: the name or the number is given twice", v)
		case len(*ports) == MaxPorts:
			err = fmt.Errorf("more than %d (MaxPorts)", MaxPorts)
		}
		return Port{name, n}, cmp.Or(checkPortName(name), err)
	}, func(p Port) string { return fmt.Sprintf("%s=%d", p.Name, p.Number) })
}

func (s *Spec) env() value {
	set := func(v string) error {
		name, value, ok := strings.Cut(v, "=")
		if !ok || !wideEnvForm.MatchString(name) {
			return fmt.Errorf("%q is not NAME=VALUE", v)
		}
		s.Env[name] = value
		return nil
	}
	return value{mapForm, set, func() (all []string) {
		for _, name := range slices.Sorted(maps.Keys(s.Env)) {
			all = append(all, name+"="+s.Env[name])
		}
		return all
	}}
}

var mountForm = lazyregexp.New(`^/dc/([a-z][a-z0-9]*(?:/[^/=]+)*)/?[=:](ro|rw)$`)

func (s *Spec) mounts() value {
	set := func(v string) error {
		m := mountForm.FindStringSubmatch(v)
		if m == nil || path.Clean(m[1]) != m[1] || len(v) > dc.MaxPathBytes {
			return errors.New("expected a plain path in a tree of /dc, and ro or rw, such as /dc/data/web: ro")
		}
		for _, other := range slices.Sorted(maps.Keys(s.Mounts)) {
			if strings.HasPrefix(m[1]+"/", other+"/") || strings.HasPrefix(other, m[1]+"/") {
				return fmt.Errorf("/dc/%s and /dc/%s overlap: one is inside the other", other, m[1])
			}
		}
		s.Mounts[m[1]] = m[2] == "rw"
		return nil
	}
	return value{mapForm, set, func() (all []string) {
		for _, p := range slices.Sorted(maps.Keys(s.Mounts)) {
			all = append(all, "/dc/"+p+map[bool]string{true: "=rw", false: "=ro"}[s.Mounts[p]])
		}
		return all
	}}
}
