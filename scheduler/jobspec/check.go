package jobspec

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/internal/jobname"
	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/work"
)

// DataPath is where specs name the cluster filesystem, wherever it is mounted.
const DataPath = "/dc/data/"

var (
	envForm = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_]*$`)
	// Shells drop variables with dots and dashes, but images read them, as in discovery.type=single-node.
	// Bash exports its functions under names of its own.
	wideEnvForm = lazyregexp.New(`^([A-Za-z_][A-Za-z0-9_.-]*|BASH_FUNC_[!-<>-~]+)$`)

	checkLabel    = matching(`^[A-Za-z_][A-Za-z0-9_./-]*$`, "a label")
	checkPortName = matching(`^[a-z][a-z0-9_]*$`,
		"the name of a port: lowercase letters, digits and underscores, such as http after `ports: {http: 8080}`")
	checkURLPath = matching(`^/[!-~]*$`, "a path such as /healthz")
	checkScript  = matching(`^#!`, "a script: it must begin with #!")
)

func matching(pattern, what string) func(string) error {
	form := lazyregexp.New(pattern)
	return func(v string) error {
		if !form.MatchString(v) {
			return fmt.Errorf("%.60q is not %s", v, what)
		}
		return nil
	}
}

// IsVariableName tells whether env accepts a name.
func IsVariableName(name string) bool { return wideEnvForm.MatchString(name) }

// CheckName says why a job or a service cannot have a name.
func CheckName(name string) error { return checkName(name) }

func checkName(v string) error { return jobname.Check(v) }

func checkDataPath(v string) error {
	if !strings.HasPrefix(v, DataPath) || !strings.HasPrefix(path.Clean(v), DataPath) {
		return fmt.Errorf("%q is not in %s; copy it there, and name it so wherever /dc is mounted", v, DataPath)
	}
	return nil
}

// check looks at what no single key can tell.
func (p *parser) check() error {
	s := p.spec
	if _, said := p.seen["type"]; !said && s.Schedule != "" {
		s.Kind = work.Job_CRON
	}
	s.reserveNamedGPUs()
	if err := p.checkMapReduce(); err != nil {
		return err
	}
	for _, rule := range []struct {
		broken   bool
		key, why string
	}{
		{
			s.Script == "" && len(s.Command) == 0 && s.Image == "" && !s.MapReduce.Enabled, "",
			"there is neither a command nor a script to run",
		},
		{s.Script != "" && len(s.Command) > 0, "command", "a spec has a command or a script, not both"},
		{
			(s.Kind == work.Job_CRON) != (s.Schedule != ""), "type",
			"a job of type cron needs a schedule, and other types cannot have one",
		},
		{
			s.Kind.PerNode() && (s.Count > 1 || s.Together), "type",
			"this type runs one task per node: leave out count, array and together",
		},
		{s.Parallel > 0 && (s.Kind.Endless() || s.Together), "parallel", "all tasks of this job run at once; did you mean update.parallel?"},
		{s.Index(uint32(s.Count-1)) >= 1e9, "count", "the last index has more than nine digits"},
		{s.Indexes != nil && s.Count != len(s.Indexes), "count", "count differs from the number of indexes in array"},
		{
			s.Metrics != "" && s.Port(s.Metrics) < 0, "metrics",
			fmt.Sprintf("metrics needs its port: add ports: {%.60s: 0}", s.Metrics),
		},
		{s.MaxFailures > 0 && s.Kind.Endless(), "max-failures", "tasks of this type are restarted when they fail"},
		{s.Append && s.Stdout == "" && s.Stderr == "", "append", "append needs a file in stdout or stderr"},
		{s.Together && s.Count > dc.MaxPlanSteps, "together", fmt.Sprintf("more than %d tasks together (MaxPlanSteps)", dc.MaxPlanSteps)},
		{s.Together && s.Update.Canary > 0, "update.canary", "tasks that run together are updated together"},
		{s.Grace > MaxGrace, "grace", fmt.Sprintf(
			"a grace of more than %v (MaxGrace): other tasks wait for this task's resources", MaxGrace)},
		{len(fmt.Sprint(s.Constraints, s.Prefer, s.Spread)) > MaxConstraintBytes, "constraints", "constraints of more than 4 KiB (MaxConstraintBytes): give those nodes a label"},
		{s.Host && (s.Image != "" || len(s.Mounts) > 0), "host", "image and mounts need a sandbox"},
		{
			s.Host && s.NoPoll, "poll",
			"poll: false needs a sandbox: leave out host, or start the node with dcd run --poll=false",
		},
		{
			s.OwnUsers && (s.Image != "" || s.Host), "own-users",
			"own-users makes a task the root of its own sandbox: leave out image and host",
		},
		{
			s.Preemptible && (s.Need[work.GPU] > 0 || s.WantsAllGPUs || len(s.StaticPorts()) > 0), "preemptible",
			"GPUs and static ports cannot be borrowed from other tasks",
		},
		{
			!s.FromSbatch() && slices.ContainsFunc(s.After, func(d Dependency) bool { return d.Name == s.Name }),
			"after", "a cycle: the job would run after itself",
		},
	} {
		if rule.broken {
			return refuse(cmp.Or(p.seen[rule.key], at{1, 1}), "%s", rule.why)
		}
	}
	if err := cmp.Or(p.checkSecrets(), p.checkLimits(), p.checkRestart(), p.checkContainer()); err != nil {
		return err
	}
	p.checkOverridden("count", s.Count)
	p.checkOverridden("parallel", s.Parallel)
	return cmp.Or(p.checkMounts(), p.checkVolumes(), p.checkNetwork(), p.checkIngress(), p.checkOOM(), p.checkArgs(),
		p.checkSurge(), p.checkPullSecret(), p.checkSbatch(), p.checkDisks(), p.checkDocker(),
		p.checkDisconnected(), p.checkCheck("health", &s.Health), p.checkCheck("live", &s.Live),
		p.checkSecretUses(s.targets()), p.checkPrograms())
}

// checkOverridden warns of a number that a later array has replaced.
func (p *parser) checkOverridden(key string, now int) {
	if said, err := strconv.Atoi(p.given[key].text); err == nil && said != now {
		p.warn(p.seen[key], "%s is %d, but array makes it %d; leave one of them out", key, said, now)
	}
}

func (p *parser) checkCheck(section string, c *Check) error {
	where, said := p.seen[section]
	switch ways := min(1, len(c.HTTP)) + min(1, len(c.TCP)) + min(1, len(c.GRPC)) + min(1, len(c.Command)); {
	case !said, ways == 0 && section == "health" && p.spec.Image != "": // see [Spec.HealthWith]
	case ways != 1:
		return refuse(where, "%s needs one of http, tcp and command, or grpc", section)
	case len(c.Command) == 0 && p.spec.Port(cmp.Or(c.TCP, c.GRPC, c.Port)) < 0:
		return refuse(where, "%s needs its port: add ports: {%s: 0}", section, cmp.Or(c.TCP, c.GRPC, c.Port, "http"))
	}
	return nil
}
