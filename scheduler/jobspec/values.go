package jobspec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A form is how a value is written.
type form int

const (
	textForm form = iota
	numberForm
	amountForm // a number, perhaps with a unit
	flagForm
	listForm
	commandForm // a list, or a line for the shell
	mapForm     // its items are NAME=VALUE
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

var clockForm = regexp.MustCompile(`^(\d+):(\d\d):(\d\d)$`)

func duration(p *time.Duration, least time.Duration) value {
	return scalar(textForm, p, func(v string) (time.Duration, error) {
		d, err := time.ParseDuration(clockForm.ReplaceAllString(v, "${1}h${2}m${3}s"))
		if err != nil || d < least || d > MaxTime {
			return 0, fmt.Errorf("%q is not a duration (90s, 10m, 01:30:00) between %v and %dh", v, least, int(MaxTime.Hours()))
		}
		return d, nil
	}, time.Duration.String)
}

func amount(a *work.Amount, r work.Resource, least int64) value {
	return scalar(amountForm, &a[r], func(v string) (int64, error) {
		n, err := ParseAmount(r, v)
		if err == nil && n < least {
			err = fmt.Errorf("%q is less than %s", v, r.Format(least))
		}
		return n, err
	}, r.Format)
}

var sizeForm = regexp.MustCompile(`^\+?([0-9.]+)(?:([KMGT])(?:I|B|IB)?)?$`)

// ParseAmount reads cores, a size with K, M, G or T (powers of 1024), or a number, into the unit of r.
func ParseAmount(r work.Resource, v string) (int64, error) {
	const most = 1 << 30
	switch r {
	case work.CPU:
		if cores, err := strconv.ParseFloat(v, 64); err == nil && cores >= 0 && cores*1000 <= most {
			return int64(cores*1000 + 0.5), nil
		}
		return 0, fmt.Errorf("%q is not a number of cores: 0.5, 2", v)
	case work.Memory, work.Disk:
		if m := sizeForm.FindStringSubmatch(strings.ToUpper(v)); m != nil {
			n, err := strconv.ParseFloat(m[1], 64)
			if n = math.Ldexp(n, 10*strings.Index(" KMGT", m[2])-20); err == nil && (n == 0 || n >= 1) && n <= most {
				return int64(math.Ceil(n)), nil
			}
		}
		return 0, fmt.Errorf("%q is not a size from 1M to 1024T: 64M, 1.5G", v)
	}
	n, err := parseInt(v, 0, most)
	return int64(n), err
}

func command(p *[]string) value {
	return list(commandForm, p, func(v string) (string, error) { return v, nil }, same)
}

func constraints(p *[]Constraint) value { return list(listForm, p, parseConstraint, Constraint.String) }

var kinds = []string{"batch", "array", "service", "system", "each", "cron"}

func (s *Spec) kind() value {
	return scalar(textForm, &s.Kind, func(v string) (work.Job_Kind, error) {
		if !slices.Contains(kinds, v) {
			return 0, fmt.Errorf("unknown type %q; %s", v, suggest(v, kinds))
		}
		return work.Job_Kind(work.Job_Kind_value[strings.ToUpper(v)]), nil // an array is a batch
	}, func(k work.Job_Kind) string { return work.Word(k) })
}

var arrayForm = regexp.MustCompile(`^(\d{1,9})-(\d{1,9})(?::(\d{1,9}))?(?:%(\d{1,5}))?$`)

func (s *Spec) array() value {
	set := func(v string) error {
		m := arrayForm.FindStringSubmatch(v)
		var n [5]int
		for i := range m {
			n[i], _ = strconv.Atoi(m[i])
		}
		if m == nil || n[2] < n[1] {
			return fmt.Errorf("%q is not FIRST-LAST[:STEP][%%PARALLEL], such as 0-99%%10", v)
		}
		s.First, s.Step, s.Parallel = n[1], max(1, n[3]), cmp.Or(n[4], s.Parallel)
		if s.Count = (n[2]-s.First)/s.Step + 1; s.Count > dc.MaxJobTasks {
			return fmt.Errorf("%d tasks exceed the limit of %d (MaxJobTasks)", s.Count, dc.MaxJobTasks)
		}
		return nil
	}
	return value{textForm, set, func() []string {
		if s.First == 0 && s.Step == 1 {
			return nil // count says it all
		}
		return []string{fmt.Sprintf("%d-%d:%d", s.First, s.Index(uint32(s.Count-1)), s.Step)}
	}}
}

var slurmConditions = map[string]string{"afterok": "succeeded", "afternotok": "failed", "afterany": "ended"}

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
			return Dependency{}, fmt.Errorf("%s is there twice", name)
		}
		return Dependency{name, work.Dependency_On(n)}, checkName(name)
	}, func(d Dependency) string { return d.Name + ":" + work.Word(d.On) })
}

func (s *Spec) input() value {
	return list(listForm, &s.Input, func(v string) (string, error) { return v, checkDataPath(v) }, same)
}

func (s *Spec) ports() value {
	return list(mapForm, &s.Ports, func(v string) (Port, error) {
		name, digits, _ := strings.Cut(v, "=")
		n, err := parseInt(cmp.Or(digits, "0"), 0, dc.FirstDynamicPort-1)
		switch {
		case slices.ContainsFunc(s.Ports, func(p Port) bool { return p.Name == name || n != 0 && p.Number == n }):
			err = fmt.Errorf("%s: the name or the number is there twice", v)
		case len(s.Ports) == MaxPorts:
			err = fmt.Errorf("more than %d (MaxPorts)", MaxPorts)
		}
		return Port{name, n}, cmp.Or(checkPortName(name), err)
	}, func(p Port) string { return fmt.Sprintf("%s=%d", p.Name, p.Number) })
}

func (s *Spec) env() value {
	set := func(v string) error {
		name, value, ok := strings.Cut(v, "=")
		if !ok || !envForm.MatchString(name) {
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

var mountForm = regexp.MustCompile(`^/dc/((?:data|kv|topics|lock|jobs|nodes|svc)(?:/[^/=]+)*)/?[=:](ro|rw)$`)

func (s *Spec) mounts() value {
	set := func(v string) error {
		m := mountForm.FindStringSubmatch(v)
		if m == nil || path.Clean(m[1]) != m[1] || len(v) > dc.MaxPathBytes {
			return errors.New("want a plain path in a tree of /dc, and ro or rw: /dc/data/web: ro")
		}
		for _, other := range slices.Sorted(maps.Keys(s.Mounts)) {
			if strings.HasPrefix(m[1]+"/", other+"/") || strings.HasPrefix(other, m[1]+"/") {
				return fmt.Errorf("/dc/%s and /dc/%s lie in each other", other, m[1])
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
