package slurm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/ranges"
	"missingos/srv/dc/work"
)

// A request is a job as the options of sbatch or srun describe it. Zero values are options that were not given.
type request struct {
	name, partition, account, comment string

	nodes, maxNodes, tasks, tasksPerNode, cpusPerTask int
	memory, gpus                                      share
	diskMiB                                           int64
	exclusive, private                                bool
	gpuType                                           string
	nodelist, exclude, features                       []string
	gpuOptions

	array, timeLimit, dependency, signal string
	hold, noRequeue                      bool
	begin                                time.Time

	chdir, stdin, stdout, stderr string
	appends                      bool
	export                       string
	propagate, volumes           []string
	container                    container
	images                       pinList

	// What the job runs, and the path of that for scontrol.
	script, command string
	args            []string

	ignored []string // options that give a warning
}

// A share is an amount of memory, in MiB, or of GPUs.
type share struct {
	amount int64
	per    unit
}

// A unit is what a share is counted for.
type unit int

const (
	perNode unit = iota + 1
	perCPU
	perGPU
	perTask
	perJob
)

// options are those that sbatch and srun have in common.
func (r *request) options() []option {
	return slices.Concat([]option{
		{"job-name", 'J', "NAME", "the name of the job", setText(&r.name)},
		{"partition", 'p', "NAMES", "use nodes that have one of these as their label partition", setText(&r.partition)},
		{"account", 'A', "NAME", "the account that sacct shows", setText(&r.account)},
		{"comment", 0, "TEXT", "a comment", setText(&r.comment)},
		{"nodes", 'N', "MIN[-MAX]", "the number of nodes", r.setNodes},
		{"ntasks", 'n', "N", "the number of processes that srun starts", setCount(&r.tasks)},
		{"ntasks-per-node", 0, "N", "the number of them on each node", setCount(&r.tasksPerNode)},
		{"tasks-per-node", 0, "N", "", setCount(&r.tasksPerNode)},
		{"cpus-per-task", 'c', "N", "the cores for each of them", setCount(&r.cpusPerTask)},
		{"mem", 0, "SIZE", "the memory on each node; 0 for no limit", r.setMemory(perNode)},
		{"mem-per-cpu", 0, "SIZE", "the memory for each core", r.setMemory(perCPU)},
		{"mem-per-gpu", 0, "SIZE", "the memory for each GPU", r.setMemory(perGPU)},
		{"tmp", 0, "SIZE", "the disk space on each node", func(v string) (err error) {
			r.diskMiB, err = parseMiB(v)
			return err
		}},
		{"volume", 0, "TARGET=SOURCE[:OPTION...]", "a volume, as in dc-volumes(7); may be repeated", r.addVolume},
		{"exclusive", 0, "[user]", "take all cores and GPUs of each node", setFlag(&r.exclusive)},
		{"nodelist", 'w', "NODES", "use these nodes", setHosts(&r.nodelist)},
		{"exclude", 'x', "NODES", "do not use these nodes", setHosts(&r.exclude)},
		{"constraint", 'C', "A[&B]", "use nodes whose labels A and B are true", r.setFeatures},
		{"network", 0, "private", "a network like a workspace's, which reaches your private services", r.setNetwork},
		{"time", 't', "TIME", "the time limit", setKey(&r.timeLimit, "time")},
		{"signal", 0, "[B:]SIG[@SECONDS]", "a signal before the time limit", setText(&r.signal)},
		{"dependency", 'd', "LIST", "afterok:ID, afternotok:ID, afterany:ID or singleton", setText(&r.dependency)},
		{"hold", 'H', "", "wait for scontrol release", setFlag(&r.hold)},
		{"chdir", 'D', "DIR", "the working directory", setText(&r.chdir)},
		{"input", 'i', "FILE", "the standard input", setText(&r.stdin)},
		{"output", 'o', "FILE", "the standard output", setText(&r.stdout)},
		{"error", 'e', "FILE", "the standard error", setText(&r.stderr)},
		{"open-mode", 0, "append|truncate", "how those two are opened", r.setOpenMode},
		{"export", 0, "ALL|NONE|[ALL,]NAME[=VALUE],...", "the variables to pass", setText(&r.export)},
		{"distribution", 'm', "block", "", func(v string) error {
			if v, _, _ = strings.Cut(v, ","); strings.HasPrefix(v+":", "block:") || strings.HasPrefix(v+":", "*:") {
				return nil
			}
			return errors.New("only block is supported")
		}},
		{"begin", 'b', "TIME", "do not start before this, such as 16:00 or now+1hour", func(v string) (err error) {
			r.begin, err = parseBegin(v, time.Now())
			return err
		}},
		{"propagate", 0, "[LIMITS]", "the resource limits to pass: ALL, NONE or a list such as STACK", r.setPropagate},
		{"reservation", 0, "NAME", "", unsupported("use --partition or --nodelist")},
		{"licenses", 'L', "NAMES", "", unsupported("take a lock in /dc/lock")},
		{"wckey", 0, "KEY", "", ignore},
		{"time-min", 0, "TIME", "", ignore},
		{"oversubscribe", 's', "", "", ignore},
	}, r.optionsOfGPUs(), r.container.options(), r.ignoredOptions())
}

// addVolume replaces an earlier volume with that target, so that the command line overrides the script.
func (r *request) addVolume(v string) error {
	target, _, ok := strings.Cut(v, "=")
	if !ok || !utf8.ValidString(v) {
		return errors.New("want TARGET=SOURCE, such as /opt/env=/dc/data/env/.dc/snapshots/v1:disk=1G:read-only")
	}
	r.volumes = slices.DeleteFunc(r.volumes, func(old string) bool { return strings.HasPrefix(old, target+"=") })
	r.volumes = append(r.volumes, v)
	return nil
}

// ignoredOptions change no result of a job. Each gives a warning.
func (r *request) ignoredOptions() []option {
	options := []option{
		{long: "mail-type", value: "TYPE"},
		{long: "mail-user", value: "USER"},
		{long: "qos", short: 'q', value: "QOS"},
		{long: "clusters", short: 'M', value: "NAMES"},
		{long: "nice", value: "[N]"},
		{long: "priority", value: "N"},
		{long: "hint", value: "HINT"},
		{long: "threads-per-core", value: "N"},
		{long: "ntasks-per-core", value: "N"},
		{long: "ntasks-per-socket", value: "N"},
		{long: "mem-bind", value: "TYPE"},
		{long: "sockets-per-node", value: "N"},
		{long: "cores-per-socket", value: "N"},
		{long: "gpu-freq", value: "FREQUENCY"},
		{long: "spread-job"},
		{long: "use-min-nodes"},
		{long: "no-kill", short: 'k', value: "[off]"},
		{long: "gres-flags", value: "FLAGS"},
		{long: "cpu-freq", value: "FREQUENCY"},
		{long: "switches", value: "N"},
		{long: "contiguous"},
		{long: "profile", value: "TYPES"},
		{long: "acctg-freq", value: "LIST"},
	}
	for i, o := range options {
		options[i].set = func(string) error {
			r.ignored = append(r.ignored, "--"+o.long)
			return nil
		}
	}
	return options
}

// setNetwork ignores Slurm's own values, which tune an interconnect.
func (r *request) setNetwork(v string) error {
	if r.private = v == "private"; !r.private {
		r.ignored = append(r.ignored, "--network")
	}
	return nil
}

func (r *request) setNodes(v string) error {
	least, most, ranged := strings.Cut(v, "-")
	if !ranged {
		most = least
	}
	if err := cmp.Or(setCount(&r.nodes)(least), setCount(&r.maxNodes)(most)); err != nil {
		return err
	}
	if r.maxNodes < r.nodes {
		return fmt.Errorf("%s: the maximum is below the minimum", v)
	}
	return nil
}

// parseMiB reads a size, which is in megabytes if it has no unit.
func parseMiB(v string) (int64, error) {
	if strings.Trim(v, "0123456789") == "" {
		v += "M"
	}
	return jobspec.ParseAmount(work.Memory, v)
}

func (r *request) setMemory(per unit) func(string) error {
	return func(v string) (err error) {
		r.memory.per = per
		r.memory.amount, err = parseMiB(v)
		return err
	}
}

func (r *request) setResources(v string) error {
	name, count, _ := strings.Cut(strings.TrimPrefix(v, "gres/"), ":")
	switch {
	case strings.EqualFold(v, "none"):
		r.gpus = share{per: perNode}
		return nil
	case name != "gpu" || strings.Contains(count, ","):
		return fmt.Errorf("%.60q: the only resource is gpu", v)
	}
	return r.setGPUs(perNode)(cmp.Or(count, "1"))
}

var gpuForm = lazyregexp.New(`^(?:([A-Za-z_][\w.-]*)(?::|$))?(\d*)$`)

// setGPUs reads [TYPE:]COUNT. A type is a label, as in --constraint.
func (r *request) setGPUs(per unit) func(string) error {
	return func(v string) (err error) {
		m := gpuForm.FindStringSubmatch(v)
		if m == nil || v == "" {
			return fmt.Errorf("%.60q is not [TYPE:]COUNT", v)
		}
		if per != r.gpus.per && r.gpuType != "" {
			r.earlierType = r.gpuType
		}
		r.gpus.per, r.gpuType = per, m[1]
		r.gpus.amount, err = jobspec.ParseAmount(work.GPU, cmp.Or(m[2], "1"))
		if per == perTask {
			r.gpusPerTask = int(r.gpus.amount)
		}
		return err
	}
}

var featuresForm = lazyregexp.New(`^[A-Za-z_][\w.-]*([&,][A-Za-z_][\w.-]*)*$`)

func (r *request) setFeatures(v string) error {
	if !featuresForm.MatchString(v) && v != "" {
		return fmt.Errorf("%.60q: only names of labels, joined by &, are supported", v)
	}
	r.features = strings.FieldsFunc(v, func(c rune) bool { return c == '&' || c == ',' })
	return nil
}

func setHosts(p *[]string) func(string) error {
	return func(v string) (err error) {
		if *p = nil; v != "" {
			*p, err = ranges.Expand(v, dc.MaxPlanSteps)
			*p = slices.Compact(slices.Sorted(slices.Values(*p)))
		}
		return err
	}
}

func (r *request) setOpenMode(v string) error {
	if v != "append" && v != "truncate" {
		return fmt.Errorf("%.60q is neither append nor truncate", v)
	}
	r.appends = v == "append"
	return nil
}

// setKey takes a value that a key of a spec accepts as it is.
func setKey(p *string, key string) func(string) error {
	return func(v string) error {
		var spec specText
		spec.list("command", "true")
		spec.text(key, v)
		if _, err := jobspec.Parse(spec); err != nil || v == "" {
			return fmt.Errorf("invalid %s specification %.60q", key, v)
		}
		*p = v
		return nil
	}
}
