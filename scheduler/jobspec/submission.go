package jobspec

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// A Submission is a spec that has been accepted.
type Submission struct {
	Spec *Spec
	// Text is what is kept: a script as it is, but in UTF-8 and with Unix line ends; YAML in its canonical form.
	Text []byte
	// Sbatch says that #SBATCH lines were obeyed. It is kept with Text, for [ParseKept].
	Sbatch bool
	// SharedName says that the name is one of Slurm's, which any number of jobs may have at once.
	SharedName bool
	// Warnings name the lines that have no effect, or perhaps another one than their author meant.
	Warnings []string

	// Key013 is a key of Text that is new in release 0.13, if it has one, and Key013Line is its line.
	Key013     string
	Key013Line int

	// UnitBLine is likewise the line of a size with the unit B.
	UnitBLine int

	Key014 string // a key in Text that release 0.13 does not know
	Key015 string // likewise for release 0.14
	Key016 string // likewise for release 0.15
}

// keys013 are the keys that release 0.12 cannot read.
var keys013 = []string{
	"oom", "end-lines", "volumes", "user", "args", "stop-signal", "disconnected",
	"expand", "cpu-limit", "memory-limit", "restart.on",
	"tmpfs", "shm", "health.grace", "health.disable",
	"update.surge", "pull-secret",
	"hosts", "expose", "publish", "egress", "ingress", "sbatch",
}

// keys016 are the keys that release 0.15 cannot read.
var keys016 = []string{
	"poll", "sbatch.own-services", "scratch", "before", "sidecars", "secret-env", "secret-paths", "health.grpc",
	"live.grpc", "port-map",
}

// Read accepts a new spec or refuses it, with the errors of [Parse]. Every node reads the text that is kept, so while
// format012 is shut, #SBATCH lines only give a warning and what release 0.11 cannot read is dc.Unsupported.
func Read(text []byte, format012 dc.Gate) (*Submission, error) {
	return ReadWithTrees(text, format012, nil)
}

// ReadWithTrees is [Read] for a node that has these directories below /dc. nil means those of release 0.11.
func ReadWithTrees(text []byte, format012 dc.Gate, trees []string) (*Submission, error) {
	if trees == nil {
		trees = trees011
	}
	shut := format012.Check()
	p, err := parseText(text, mode{sbatch: shut == nil, submitted: true, trees: trees})
	if err != nil {
		return nil, err
	}
	if p.objection != nil {
		return nil, p.objection
	}
	sub := &Submission{Text: p.text, Warnings: p.warningLines()}
	if !isScript(p.text) {
		sub.Text = p.spec.YAML()
	}
	kept, err := parseText(sub.Text, mode{sbatch: shut == nil}) // it may have grown over the limit
	if err != nil {
		return nil, err
	}
	if shut != nil && kept.newer != "" {
		return nil, dc.Errorf(dc.Unsupported, "job.parse", "", "%s: %w", cmp.Or(p.newer, kept.newer), shut)
	}
	for _, name := range keys013 {
		if _, said := kept.seen[name]; said {
			sub.Key013, sub.Key013Line = name, p.seen[name].line
		}
	}
	if key := kept.spec.value013(); key != "" {
		sub.Key013, sub.Key013Line = key, p.seen[key].line
	}
	if kept.items["env"] > MaxItems { // release 0.12 counts the lines, also those for one variable
		sub.Key013, sub.Key013Line = "env", p.seen["env"].line
	}
	if kept.unitBLine != 0 {
		sub.UnitBLine = p.unitBLine
	}
	for _, name := range []string{"own-users", "ulimits", "reachable", "health.start-interval", "docker"} {
		if _, said := kept.seen[name]; said {
			sub.Key014 = name
		}
	}
	if kept.spec.HasDisk() || kept.spec.HasSnapshot() {
		sub.Key014 = "volumes: disk"
	}
	for _, name := range []string{"requeue", "keep-packed", "devices"} {
		if _, said := kept.seen[name]; said {
			sub.Key015 = name
		}
	}
	for _, v := range kept.spec.Volumes {
		if v.Ino != 0 {
			sub.Key015 = "volumes: inode"
		}
	}
	if kept.spec.HasSnapshot() {
		sub.Key015 = "volumes: a snapshot of a disk"
	}
	for _, name := range keys016 {
		if _, said := kept.seen[name]; said {
			sub.Key016 = name
		}
	}
	if kept.spec.MetricsPath != "" || kept.newMetrics {
		sub.Key016 = "metrics: path"
	}
	_, named := p.options["job-name"]
	sub.Spec, sub.Sbatch = kept.spec, p.obeyed
	sub.SharedName = (named || p.spec.FromSbatch()) && p.spec.Name != "" && p.spec.Kind == work.Job_BATCH
	return sub, nil
}

// value013 names a key of release 0.12 whose value that release cannot read.
func (s *Spec) value013() string {
	for name := range s.Env {
		if !envForm.MatchString(name) {
			return "env"
		}
	}
	if _, pulled := s.ImageRef(); pulled {
		return "image"
	}
	if len(s.SecretFiles) > 0 {
		return "secrets"
	}
	if s.ImageWorkdir() != "" {
		return "workdir"
	}
	if !s.Health.Wanted() && !reflect.DeepEqual(s.Health, defaults().Health) {
		return "health"
	}
	return ""
}

// CheckFormat013 refuses a spec that release 0.12 cannot read while the gate of 0.13 is shut.
func (s *Submission) CheckFormat013(format013 dc.Gate) error {
	if shut := format013.Check(); shut != nil && s.Key013 != "" {
		return dc.Errorf(dc.Unsupported, "job.parse", "", "line %d: %s: %w", s.Key013Line, s.Key013, shut)
	} else if shut != nil && s.UnitBLine != 0 {
		return dc.Errorf(dc.Unsupported, "job.parse", "", "line %d: the unit B: %w", s.UnitBLine, shut)
	}
	return nil
}

// CheckFormat014 refuses a spec that release 0.13 cannot read while the gate of 0.14 is shut.
func (s *Submission) CheckFormat014(format014 dc.Gate) error {
	shut := format014.Check()
	if shut != nil && s.Key014 != "" {
		return dc.Errorf(dc.Unsupported, "job.parse", "", "%s: %w", s.Key014, shut)
	}
	for _, r := range s.Spec.Ingress {
		if shut != nil && r.Timeout != 0 {
			return dc.Errorf(dc.Unsupported, "job.parse", "", "ingress: timeout: %w", shut)
		}
	}
	return nil
}

// CheckFormat015 refuses a spec that release 0.14 cannot read while the gate of 0.15 is shut.
func (s *Submission) CheckFormat015(format015 dc.Gate) error {
	if shut := format015.Check(); shut != nil && s.Key015 != "" {
		return dc.Errorf(dc.Unsupported, "job.parse", "", "%s: %w", s.Key015, shut)
	}
	return nil
}

// CheckFormat016 refuses a spec that release 0.15 cannot read while the gate of 0.16 is shut.
func (s *Submission) CheckFormat016(format016 dc.Gate) error {
	if shut := format016.Check(); shut != nil && s.Key016 != "" {
		return dc.Errorf(dc.Unsupported, "job.parse", "", "%s: %w", s.Key016, shut)
	}
	return nil
}

var unitB = lazyregexp.New(`(?i)[0-9.] ?B$`)

// noteSize remembers a size that release 0.12 does not read.
func (p *parser) noteSize(where at, v string) {
	if unitB.MatchString(v) {
		p.unitBLine = where.line
	}
}

// Accept is [Read] for a caller that needs the spec and its text only.
func Accept(text []byte) (*Spec, []byte, error) {
	sub, err := Read(text, nil)
	if err != nil {
		return nil, text, err
	}
	return sub.Spec, sub.Text, nil
}

// Warnings gives those of a spec that was kept without its warnings.
func Warnings(text []byte, sbatch bool) []string {
	p, err := parseText(text, mode{sbatch: sbatch})
	if err != nil {
		return []string{err.Error()}
	}
	return p.warningLines()
}

type warning struct {
	line int
	text string
}

func (p *parser) warn(where at, format string, args ...any) {
	p.warnings = append(p.warnings, warning{where.line, strings.ToValidUTF8(fmt.Sprintf(format, args...), "?")})
}

func (p *parser) warningLines() (lines []string) {
	slices.SortStableFunc(p.warnings, func(a, b warning) int { return a.line - b.line })
	for i, w := range p.warnings {
		if i == MaxWarnings {
			return append(lines, fmt.Sprintf("and %d more", len(p.warnings)-i))
		}
		lines = append(lines, fmt.Sprintf("line %d: %s", w.line, w.text))
	}
	return lines
}

var everyInstant = lazyregexp.New(`(?i)@every\s+(-|[0.]+[a-z]*$)`)

// warnOfGuess says how a value was read that means different things to different programs.
func (p *parser) warnOfGuess(where at, key, v string) {
	switch bare := digits.MatchString(v); {
	case key == "schedule" && restrictsDaysTwice(v):
		p.warn(where, "schedule: it runs on days that match the day of the month or the weekday; some crons need both")
	case key == "schedule" && everyInstant.MatchString(v):
		p.warn(where, "schedule: an interval of zero or less is read as one second")
	case p.slurm:
	case key == "time" && bare && p.spec.Time > 0:
		p.warn(where, "time: %.20s is read as minutes, as Slurm does; add a unit", v)
	case key == "time" && minutesForm.MatchString(v):
		p.warn(where, "time: %.20s is read as minutes and seconds, as Slurm does", v)
	case (key == "memory" || key == "disk") && isBareMegabytes(v):
		p.warn(where, "%s: %.20s is read as megabytes, as Slurm does; add a unit", key, v)
	case key == "array" && bare && p.given["count"].text == "":
		p.warn(where, "array: %s is one task with that index; count sets a number of tasks", v)
	}
}

var (
	clock011 = lazyregexp.New(`^(\d+):(\d\d):(\d\d)$`)
	size011  = lazyregexp.New(`(?i)^\+?[0-9.]+([KMGT](I|B|IB)?)?$`)
	array011 = lazyregexp.New(`^\d{1,9}-\d{1,9}(:\d{1,9})?(%\d{1,5})?$`)
	after011 = lazyregexp.New(`^[^:,]*(:[^:,]*)?(,[^:,]*(:[^:,]*)?)*$`)
)

// knownTo011 tells whether release 0.11 reads a value that this one accepts.
func knownTo011(k *key, v string) bool {
	switch k.name {
	case "workdir", "stdin", "stdout", "stderr", "append", "slurm", "metrics", "network", "max-failures":
		return false
	case "type":
		return v != mapReduceType
	case "array":
		return array011.MatchString(v)
	case "after":
		return after011.MatchString(v)
	case "cpu":
		_, err := strconv.ParseFloat(v, 64)
		return err == nil
	case "memory", "disk":
		return size011.MatchString(v) && !isBareMegabytes(v)
	case "schedule":
		if strings.Contains(v, "TZ=") && !strings.Contains(v, " ") { // the library would panic
			return false
		}
		_, err := cron.ParseStandard(v)
		return err == nil
	}
	if k.form == durationForm {
		d, err := time.ParseDuration(clock011.ReplaceAllString(v, "${1}h${2}m${3}s"))
		return err == nil && (d > 0 || k.name != "time")
	}
	return true
}
