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

// A mode says how a spec is read.
type mode struct {
	sbatch    bool // #SBATCH lines count
	submitted bool // the text is its author's, and not one that the cluster keeps

	trees []string // the directories of /dc that may be mounted; nil for any
}

type parser struct {
	mode
	spec  *Spec
	text  []byte // in UTF-8
	keys  []key
	seen  map[string]at // keys and sections
	items map[string]int
	given map[string]word // each single value, and each variable as env.NAME
	json  bool            // the text is JSON, where null is never meant as a word

	obeyed  bool              // there are #SBATCH lines that count
	options map[string]option // of sbatch, by long name
	slurm   bool              // the value being read has Slurm's spelling, which says what a bare number means

	itemOf   string               // before or sidecars, if the parser reads one program
	programs map[*Program]*parser // that have read them

	warnings []warning
	// objection is the first fault that refuses a new spec. Specs that are kept may have it, and must stay readable.
	objection error
	// newer is the first setting that release 0.11 cannot read.
	newer      string
	newMetrics bool // a line names the path of the metrics, even if a later one replaces it
	unitBLine  int  // see Submission
}

// Parse reads a script with directives (it begins with #!) or YAML. The error is a dc.Invalid that names line and
// column, or dc.TooLarge for a text over dc.MaxSpecBytes. A spec that is being submitted goes through [Read], which
// refuses more.
func Parse(text []byte) (*Spec, error) { return ParseKept(text, true) }

// ParseKept is Parse for a spec that the cluster keeps. sbatch is what [Read] said when the spec was accepted.
func ParseKept(text []byte, sbatch bool) (*Spec, error) {
	p, err := parseText(text, mode{sbatch: sbatch})
	if err != nil {
		return nil, err
	}
	return p.spec, nil
}

func parseText(text []byte, m mode) (*parser, error) {
	if len(text) > dc.MaxSpecBytes {
		return nil, dc.Errorf(dc.TooLarge, "job.parse", "", "a spec of %d bytes exceeds the limit of %d KiB (MaxSpecBytes); keep large scripts and data in /dc/data", len(text), dc.MaxSpecBytes/dc.KiB)
	}
	text, err := decode(text)
	switch {
	case err != nil:
		return nil, err
	case len(bytes.TrimSpace(text)) == 0:
		return nil, refuse(at{1, 1}, "the spec is empty: write a script that begins with #!, or YAML")
	case bytes.IndexByte(text, 0) >= 0:
		return nil, refuse(at{1, 1}, "the spec holds a NUL byte: it is neither a script nor YAML; save it as UTF-8")
	}
	p := newParser(text, m)
	read := p.yaml
	if isScript(text) {
		read = p.script
	}
	if err := read(text); err != nil {
		return nil, cmp.Or(p.objection, err)
	}
	if err := p.check(); err != nil {
		return nil, cmp.Or(p.objection, err)
	}
	return p, nil
}

func newParser(text []byte, m mode) *parser {
	s := defaults()
	return &parser{
		spec: s, text: text, keys: s.keys(), mode: m,
		seen: map[string]at{}, items: map[string]int{}, given: map[string]word{}, options: map[string]option{},
		programs: map[*Program]*parser{},
	}
}

func isScript(text []byte) bool { return bytes.HasPrefix(text, []byte("#!")) }

func (p *parser) object(where at, format string, args ...any) {
	if p.objection == nil {
		p.objection = refuse(where, format, args...)
	}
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
	if advice := p.adviseOnProgramKey(section); advice != "" && known == nil {
		return nil, refuse(where, "%s", advice)
	}
	if known == nil {
		for _, k := range p.keys {
			first, _, _ := strings.Cut(k.name, ".")
			known = append(known, first)
		}
		return nil, refuse(where, "unknown key %.80q; %s", section, suggestKey(section, slices.Compact(known)))
	}
	return nil, refuse(where, "unknown key %.80q; %s", name, suggest(name, known))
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
	if k.name == "args" {
		return p.setArgsLine(where, k, line)
	}
	if k.form == programsForm {
		return p.setProgramsLine(where, k, line)
	}
	items := []string{line}
	if k.form < listForm || k.form == commandForm {
		p.once(where, k.name, line, isScript(p.text) && k.form != commandForm)
	}
	switch {
	case k.form == commandForm && !isStageCommand(k.name):
		items = []string{"/bin/sh", "-c", line}
	case k.form == listForm, k.form == volumesForm, k.form == routesForm, k.form == mapForm && k.name != "env":
		items = strings.Split(strings.ReplaceAll(line, ", ", ","), ",")
	}
	if k.name == "after" {
		items = splitDependencies(items)
	}
	if p.newer == "" && !knownTo011(k, line) {
		p.newer = fmt.Sprintf("line %d: %s=%.60s", where.line, k.name, line)
	}
	for _, item := range items {
		if err := p.set(where, k, item); err != nil {
			return err
		}
	}
	return nil
}

func (p *parser) set(where at, k *key, item string) error {
	switch p.items[k.name]++; {
	case k.name == "env" && p.items[k.name] > MaxVariables:
		return refuse(where, "env: more than %d variables (MaxVariables)", MaxVariables)
	case k.name != "env" && p.items[k.name] > MaxItems && k.form != commandForm:
		return refuse(where, "%s: more than %d items (MaxItems)", k.name, MaxItems)
	}
	if strings.Contains(item, "\x00") {
		p.object(where, "%s: a value cannot hold a NUL character", k.name)
	}
	if name, v, _ := strings.Cut(item, "="); k.name == "env" {
		p.once(where, "env."+name, v, true)
	}
	if err := k.set(item); err != nil {
		return refuse(where, "%s: %v", k.name, err)
	}
	p.newMetrics = p.newMetrics || p.spec.MetricsPath != ""
	if k.form == amountForm {
		p.noteSize(where, item)
	}
	p.warnOfGuess(where, k.name, item)
	return nil
}

// once objects to a second, different value of a setting. If the setting is replaceable, a later line only gives a
// warning: templates put their defaults first.
func (p *parser) once(where at, name, v string, replaceable bool) {
	switch before, twice := p.given[name]; {
	case !twice, before.text == v && !strings.HasSuffix(name, "command"):
	case replaceable && before.at.line != where.line:
		p.warn(where, "%.80s replaces the value in line %d", name, before.at.line)
	default:
		p.object(where, "%s is given twice", name)
	}
	p.given[name] = word{where, v}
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
