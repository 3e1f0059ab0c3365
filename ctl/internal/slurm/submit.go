package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/sshwire"
	"missingos/srv/dc/work"
)

// killWait is the time between SIGTERM and SIGKILL, as in Slurm's default configuration.
const killWait = "30s"

// A submitted is a job that the cluster has accepted.
type submitted struct {
	id   uint64
	name string // in /dc/jobs
}

// submit translates a request to a spec and submits that. Streams without a file go to the job's log.
func (e *Env) submit(ctx context.Context, r *request) (submitted, error) {
	answer, err := e.send(ctx, "new", r)
	if err != nil {
		return submitted{}, err
	}
	name := strings.TrimSpace(string(answer))
	id, err := strconv.ParseUint(name[strings.LastIndexByte(name, '-')+1:], 10, 64)
	return submitted{id, name}, err
}

// send writes the spec of a request to the file new or plan, and returns the answer.
func (e *Env) send(ctx context.Context, file string, r *request) ([]byte, error) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(r.ignored))) {
		e.warnf("%s is ignored: it has no meaning here", name)
	}
	nodes, err := e.nodes(ctx)
	if err != nil {
		return nil, err
	}
	a, err := e.allocate(r, nodes)
	if err != nil {
		return nil, err
	}
	spec, err := e.translate(ctx, r, a)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	answer, err := e.call(file, withMemory(spec, a.need[work.Memory], a.unlimited))
	if a.unlimited && errors.Is(err, fs.ErrPermission) { // perhaps the user has a quota of memory
		answer, err = e.call(file, withMemory(spec, a.need[work.Memory]/defaultReservedMiB*defaultLimitMiB, false))
	}
	return answer, err
}

func withMemory(spec specText, mib int64, unlimited bool) specText {
	spec = slices.Clip(spec)
	spec.text("memory", work.Memory.Format(mib))
	if unlimited {
		spec.text("memory-limit", "none")
	}
	return spec
}

// translate returns the spec of a request, without its memory.
func (e *Env) translate(ctx context.Context, r *request, a *allocation) (specText, error) {
	where, err := e.locate(r)
	if err != nil {
		return nil, err
	}
	if !where.shared() {
		e.warnf("the working directory %s is not in /dc/data: the job may not find it, and cannot write there", where.workdir)
	}
	after, singleton, err := e.dependencies(ctx, r.dependency)
	if err != nil {
		return nil, err
	}
	var spec specText
	spec.text("script", r.script)
	spec.list("args", r.args...)
	spec.add("expand: false\nslurm: true\noom: fail\ngrace: " + killWait)
	spec.list("env", e.environment(r, a, where)...)
	spec.list("after", after...)
	spec.list("volumes", r.volumes...)
	spec.text("array", r.array)
	spec.text("time", r.timeLimit)
	spec.text("workdir", where.workdir)
	spec.text("stdin", where.stdin)
	spec.text("stdout", where.stdout)
	spec.text("stderr", where.stderr)
	spec.add(fmt.Sprint("append: ", r.appends && where.stdout+where.stderr != ""))
	for _, resource := range []work.Resource{work.CPU, work.Disk, work.GPU} {
		spec.text(resource.String(), resource.Format(a.need[resource]))
	}
	if threads := roundedCores(a.need[work.CPU]) * threadsPerCore; threads > minThreads {
		spec.add(fmt.Sprint("pids: ", min(threads, maxThreads)))
	}
	var constraints []string
	for _, c := range a.constraints {
		constraints = append(constraints, c.String())
	}
	spec.list("constraints", constraints...)
	if a.layout.Nodes > 1 {
		spec.add(fmt.Sprintf("count: %d\ntogether: true\ndistinct: true", a.layout.Nodes))
	}
	section := map[string]string{
		"name": r.name, "partition": a.partition, "account": r.account, "comment": r.comment, "command": r.command,
		"nodes": strconv.Itoa(a.layout.Nodes), "tasks": strconv.Itoa(a.layout.Tasks),
		"tasks-per-node": strconv.Itoa(a.layout.TasksPerNode), "cpus-per-task": strconv.Itoa(a.layout.CPUsPerTask),
		"array": strconv.FormatBool(r.array != ""), "hold": strconv.FormatBool(r.hold),
		"requeue": strconv.FormatBool(!r.noRequeue), "singleton": strconv.FormatBool(singleton),
		"signal": r.signal, "mount": where.mount,
	}
	if r.private {
		spec.add("network: private\negress: true")
		section["own-services"] = "true"
	}
	if !r.begin.IsZero() {
		section["begin"] = r.begin.UTC().Format(time.RFC3339)
	}
	for _, key := range slices.Sorted(maps.Keys(section)) {
		spec.text("sbatch."+key, section[key])
	}
	texts := slices.Concat(r.args, slices.Collect(maps.Values(section)),
		[]string{r.script, where.workdir, where.stdin, where.stdout, where.stderr})
	if at := slices.IndexFunc(texts, func(v string) bool { return !utf8.ValidString(v) }); at >= 0 {
		return nil, fmt.Errorf("%.80q is not valid UTF-8", texts[at])
	}
	return spec, nil
}

// environment returns the job's variables, as NAME=VALUE.
func (e *Env) environment(r *request, a *allocation, where *locations) (all []string) {
	env := e.exported(r.export)
	e.addInherited(env, r)
	maps.Copy(env, r.gpuVariables)
	given := func(name string, n int64) {
		if n > 0 {
			env[name] = strconv.FormatInt(n, 10)
		}
	}
	if r.tasks > 0 || r.tasksPerNode > 0 {
		given("SLURM_NTASKS", int64(a.layout.Tasks))
		given("SLURM_NPROCS", int64(a.layout.Tasks))
	}
	given("SLURM_NTASKS_PER_NODE", int64(r.tasksPerNode))
	given("SLURM_CPUS_PER_TASK", int64(r.cpusPerTask))
	given("SLURM_MEM_PER_"+map[unit]string{perNode: "NODE", perCPU: "CPU", perGPU: "GPU"}[r.memory.per], r.memory.amount)
	for name, value := range map[string]string{
		"SLURM_SUBMIT_DIR": where.submitDir, "SLURM_SUBMIT_HOST": where.host, "SLURM_JOB_PARTITION": a.partition,
		"SLURM_JOB_ACCOUNT": r.account, "SLURM_JOB_DEPENDENCY": r.dependency, "SLURM_CLUSTER_NAME": clusterName,
	} {
		if value != "" {
			env[name] = value
		}
	}
	if len(r.images) > 0 {
		env[jobspec.ImagesVariable] = jobspec.FormatStepImages(r.images)
	}
	if strings.EqualFold(r.export, "NONE") {
		env["SLURM_EXPORT_ENV"] = "NONE"
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if entry := name + "=" + env[name]; jobspec.IsVariableName(name) && utf8.ValidString(entry) {
			all = append(all, entry)
		} else {
			e.warnf("the variable %.60q is not passed: its name is unusual, or its value is not valid UTF-8", name)
		}
	}
	return all
}

// neverExported are the variables that say where the submitter runs.
var neverExported = []string{
	"DC_DIR", "DC_MOUNT", "DC_ROOT", allocationVariable, sshwire.SessionVariable, jobspec.ImagesVariable,
}

// exported returns the submitter's variables that the value of --export selects.
func (e *Env) exported(export string) map[string]string {
	own, inJob := map[string]string{}, e.getenv("SLURM_JOB_ID") != ""
	hasGPUs := e.getenv(jobspec.GPUsVariable) != ""
	for _, entry := range e.Environ {
		name, value, _ := strings.Cut(entry, "=")
		ofJob := inJob && (strings.HasPrefix(name, "SLURM") || strings.HasPrefix(name, "PMI_")) ||
			entry == noPMIx || entry == onlyPMI1 && e.getenv("PMIX_NAMESPACE") != "" ||
			hasGPUs && slices.Contains([]string{jobspec.GPUsVariable, "ROCR_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL"}, name)
		if !ofJob && !slices.Contains(neverExported, name) {
			own[name] = value
		}
	}
	env, items := map[string]string{}, splitExport(cmp.Or(export, "ALL"))
	if slices.ContainsFunc(items, func(item string) bool { return strings.EqualFold(item, "ALL") }) {
		maps.Copy(env, own)
	}
	for _, item := range items {
		if name, value, valued := strings.Cut(item, "="); valued {
			env[name] = value
		} else if value, set := own[name]; set {
			env[name] = value
		}
	}
	return env
}

// splitExport splits at the commas that are not in quotes. As in Slurm, the quotes stay.
func splitExport(list string) []string { return exportItem.FindAllString(list, -1) }

var exportItem = lazyregexp.New(`(?:"[^"]*"|'[^']*'|[^,])+`)

// specText is a spec in YAML.
type specText []byte

func (s *specText) add(lines string) { *s = append(append(*s, lines...), '\n') }

// text adds a key unless its value is empty. Go's quoting of valid UTF-8 is also YAML's.
func (s *specText) text(key, value string) {
	if value != "" {
		s.add(key + ": " + strconv.Quote(value))
	}
}

func (s *specText) list(key string, items ...string) {
	if len(items) > 0 {
		s.add(key + ":")
	}
	for _, item := range items {
		s.add("- " + strconv.Quote(item))
	}
}
