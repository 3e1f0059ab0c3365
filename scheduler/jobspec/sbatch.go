package jobspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// An option is one of sbatch(1), with its value.
type option struct {
	at      at
	spelled string // as in the script, without the value
	name    string // the long name; "" for an option that has no meaning here
	exact   bool   // it was not abbreviated
	value   string
}

// The options of sbatch that have a meaning here. Each takes a value.
var (
	longOptions = strings.Fields(`array chdir cpus-per-task dependency error exclude export gpus gpus-per-node
		gpus-per-task gres input job-name mem mem-per-cpu mem-per-gpu nodelist nodes ntasks ntasks-per-node open-mode
		output time tmp`)
	otherNames = map[string]string{
		"-a": "array", "-c": "cpus-per-task", "-D": "chdir", "-d": "dependency", "-e": "error", "-G": "gpus",
		"-i": "input", "-J": "job-name", "-N": "nodes", "-n": "ntasks", "-o": "output", "-t": "time", "-w": "nodelist",
		"-x": "exclude", "--workdir": "chdir", "--tasks-per-node": "ntasks-per-node",
	}
)

// sbatchLine collects the options of a line. They take effect together, in applyOptions.
func (p *parser) sbatchLine(number int, line string) error {
	if !p.sbatch {
		p.warnOfLine(number, line, "the job was submitted before all nodes ran release 0.12")
		return nil
	}
	p.obeyed = true
	words, err := p.directiveWords(number, line, sbatchPrefix)
	for err == nil && len(words) > 0 {
		if w := words[0]; !strings.HasPrefix(w.text, "-") {
			p.warn(w.at, "#SBATCH %.60q is ignored: it is not an option", w.text)
			words = words[1:]
			continue
		}
		var o option
		switch o, words = nextOption(words); {
		case o.name != "":
			p.keepOption(o)
		case o.spelled == "--test-only":
			err = refuse(o.at, "--test-only: give the script without it to dcctl job plan")
		case o.spelled != "--requeue": // a task of a lost node always runs again
			p.ignore(o, cmp.Or(advice[o.spelled], "it has no meaning here"))
		}
	}
	return err
}

const (
	adviceLabels = "nodes are chosen by their labels, with #dc constraints="
	adviceAtOnce = "the job starts as soon as resources are free"
)

var advice = map[string]string{
	"--partition": adviceLabels, "-p": adviceLabels, "--constraint": adviceLabels, "-C": adviceLabels,
	"--begin": adviceAtOnce, "-b": adviceAtOnce, "--hold": adviceAtOnce, "-H": adviceAtOnce,
	"--nice": "use #dc priority=", "--priority": "use #dc priority=",
	"--no-requeue": "a task of a lost node runs again",
}

// nextOption reads an option as getopt_long(3) does, and gives the remaining words.
func nextOption(words []word) (o option, rest []word) {
	text, rest := words[0].text, words[1:]
	var valued bool
	if o.at = words[0].at; strings.HasPrefix(text, "--") || len(text) <= 2 {
		o.spelled, o.value, valued = strings.Cut(text, "=")
	} else {
		o.spelled, o.value, valued = text[:2], strings.TrimPrefix(text[2:], "="), true
	}
	if !valued && len(rest) > 0 && (!strings.HasPrefix(rest[0].text, "-") || rest[0].text == "-1") {
		o.value, rest = rest[0].text, rest[1:]
	}
	long, isLong := strings.CutPrefix(o.spelled, "--")
	if o.name = otherNames[o.spelled]; isLong && slices.Contains(longOptions, long) {
		o.name = long
	}
	if o.exact = o.name != ""; !o.exact && isLong {
		differs := func(name string) bool { return !strings.HasPrefix(name, long) }
		if begins := slices.DeleteFunc(slices.Clone(longOptions), differs); len(begins) == 1 {
			o.name = begins[0]
		}
	}
	return o, rest
}

// keepOption replaces an earlier option of the same name, as sbatch does.
func (p *parser) keepOption(o option) {
	if before, twice := p.options[o.name]; twice && before.value != o.value {
		p.ignore(before, "it is given again later")
	}
	p.options[o.name] = o
}

// overriddenBy gives the keys that take precedence over an option.
var overriddenBy = map[string][]string{
	"job-name": {"name"}, "array": {"count", "array"}, "time": {"time"}, "tmp": {"disk"}, "dependency": {"after"},
	"nodelist": {"constraints"}, "cpus-per-task": {"cpu"},
	"ntasks": {"count"}, "ntasks-per-node": {"count"}, "nodes": {"count"},
	"mem": {"memory"}, "mem-per-cpu": {"memory"}, "mem-per-gpu": {"memory"},
	"gres": {"gpu"}, "gpus": {"gpu"}, "gpus-per-node": {"gpu"}, "gpus-per-task": {"gpu"},
}

// dropOverridden removes the options that #dc lines take precedence over, without reading their values, and checks
// that the others have one.
func (p *parser) dropOverridden() error {
	for _, name := range longOptions {
		switch o, given := p.options[name]; {
		case !given:
		case slices.ContainsFunc(overriddenBy[name], func(key string) bool { return p.overridden(o, key) }):
			if name == "cpus-per-task" {
				p.slurmVariable("SLURM_CPUS_PER_TASK", fmt.Sprint(wholeCores(&p.spec.Need)))
			}
		case o.value == "":
			return refuse(o.at, "%s needs a value", o.spelled)
		case strings.Contains(o.value, "\ufffd"):
			return refuse(o.at, "%s: invalid UTF-8; save the script as UTF-8", o.spelled)
		}
	}
	return nil
}

func (p *parser) ignore(o option, why string) {
	p.warn(o.at, "#SBATCH %.60s is ignored: %s", strings.TrimSpace(o.spelled+" "+o.value), why)
}

// applyOptions turns the options into keys. It runs after all #dc lines, which take precedence.
func (p *parser) applyOptions() error {
	p.slurm = true
	if _, said := p.seen["slurm"]; !said {
		p.spec.Slurm = p.obeyed
	}
	if err := p.dropOverridden(); err != nil {
		return err
	}
	for _, step := range []struct {
		name  string
		apply func(option) error
	}{
		{"job-name", p.jobName},
		{"array", p.arrayOption},
		{"time", func(o option) error { return p.translate(o, "time", o.value) }},
		{"tmp", func(o option) error { return p.translate(o, "disk", inMegabytes(o.value)) }},
		{"dependency", p.dependency},
		{"nodelist", func(o option) error { return p.nodeConstraint(o, "==") }},
		{"exclude", func(o option) error { return p.nodeConstraint(o, "!=") }},
		{"export", p.export},
		{"chdir", p.chdir},
		{"input", func(o option) error { return p.stream(o, "stdin") }},
		{"error", func(o option) error { return p.stream(o, "stderr") }},
		{"output", p.output},
		{"open-mode", p.openMode},
	} {
		if o, given := p.options[step.name]; given {
			if err := step.apply(o); err != nil {
				return err
			}
		}
	}
	p.warnOfSlurmsTools()
	return p.resources()
}

// overridden tells whether a #dc line has set a key that an option stands for, and then drops the option.
func (p *parser) overridden(o option, key string) bool {
	where, set := p.seen[key]
	if set {
		p.ignore(o, fmt.Sprintf("line %d sets %s", where.line, key))
		delete(p.options, o.name)
	}
	return set
}

// translate sets the key that an option stands for.
func (p *parser) translate(o option, key, v string) error {
	if p.overridden(o, key) {
		return nil
	}
	k, err := p.find(o.at, key)
	if err != nil {
		return err
	}
	return p.setLine(o.at, k, v)
}

// warnOfSlurmsTools names what a script for Slurm uses and does not find here.
func (p *parser) warnOfSlurmsTools() {
	if !p.spec.Slurm {
		return
	}
	number, srun, submitDir := 0, false, p.spec.Workdir != ""
	for line := range strings.Lines(p.spec.Script) {
		number++
		switch line = strings.TrimSpace(line); {
		case strings.HasPrefix(line, "#"):
		case !srun && strings.HasPrefix(line, "srun "):
			srun = true
			p.warn(at{number, 1}, "there is no srun here; run the program directly, or use sbatch")
		case !submitDir && strings.Contains(line, "SLURM_SUBMIT_DIR"):
			submitDir = true
			p.warn(at{number, 1}, "SLURM_SUBMIT_DIR is the task's own empty directory; set --chdir to one in /dc/data")
		}
	}
}
