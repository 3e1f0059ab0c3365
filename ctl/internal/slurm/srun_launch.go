package slurm

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/lazyregexp"
)

// A stepPlan is a step that has got its nodes.
type stepPlan struct {
	*stepOptions
	*jobShare
	argv  []string
	id    int
	used  []int         // the nodes
	ranks []int         // on each of them
	taken [][]int       // its GPUs on each of them; see reservation
	local int           // the node whose task runs srun, or -1
	spec  *jobspec.Spec // of the job, if this process has submitted it
	// names has what the symbols of file name patterns stand for, where that is the same for all steps.
	names map[string]string
}

// perTaskPattern matches the names of files that are opened on the nodes. srun opens all others.
var perTaskPattern = lazyregexp.New(`^([^%]|%[^0-9]|%[0-9]+[^0-9])*%[0-9]*[tnN]`)

// stream returns the value of --input, --output or --error.
func (p *stepPlan) stream(i int) string {
	return cmp.Or([]string{p.stdin, p.stdout, cmp.Or(p.stderr, p.stdout)}[i], "all")
}

// fileName fills in a pattern.
func (p *stepPlan) fileName(pattern string, node, rank int) string {
	values := map[string]string{
		"J": fmt.Sprint(p.names["j"], ".", p.id), "s": strconv.Itoa(p.id),
		"N": p.hosts[p.used[node]], "n": strconv.Itoa(node), "t": strconv.Itoa(rank),
	}
	name := jobspec.FillPattern(pattern, func(symbol string) string { return cmp.Or(values[symbol], p.names[symbol]) })
	return from(p.chdir, name)
}

// rankFile returns the file that a node opens for a stream of a rank, or "" if that stream is connected to srun.
func (p *stepPlan) rankFile(stream, node, rank int) string {
	value := p.stream(stream)
	switch only, err := strconv.Atoi(value); {
	case value == "none" || value == os.DevNull || err == nil && only != rank:
		return os.DevNull
	case perTaskPattern.MatchString(value):
		return p.fileName(value, node, rank)
	}
	return ""
}

// ownFile returns the file that srun opens in place of one of its standard streams, or "".
func (p *stepPlan) ownFile(stream int) string {
	value := p.stream(stream)
	if _, err := strconv.Atoi(value); err == nil || value == "all" || p.rankFile(stream, 0, 0) != "" {
		return ""
	}
	return p.fileName(value, 0, 0)
}

// openStreams sets where the step's input comes from and its output goes.
func (s *step) openStreams() error {
	s.input, s.outputs = s.e.Stdin, [3]io.Writer{1: s.e.Stdout, 2: s.e.Stderr}
	for stream := range s.outputs {
		path := s.ownFile(stream)
		if path == "" {
			continue
		}
		var f *os.File
		var err error
		if stream == 0 {
			f, err = os.Open(path)
			s.input = f
		} else {
			f, err = createOutput(path, s.appends)
			s.outputs[stream] = f
		}
		if err != nil {
			return s.e.explain(err)
		}
		s.files = append(s.files, f)
	}
	return nil
}

// launches returns what each node is to start.
func (p *stepPlan) launches(env []string, mount string) (all []launch) {
	total, names := 0, []string{}
	for i, node := range p.used {
		total, names = total+p.ranks[i], append(names, p.hosts[node])
	}
	common := launch{
		Command: p.argv, Dir: p.chdir, Mount: mount, Inherit: p.spec != nil, Umask: ownUmask(), Limits: p.limits(),
		Unbuffered: p.unbuffered, Append: p.appends, PMI: !p.noPMI,
	}
	if p.label {
		common.Label = len(strconv.Itoa(total - 1))
	}
	env = slices.DeleteFunc(env, func(entry string) bool { return strings.HasPrefix(entry, "PMI_") })
	set := func(value any, names ...string) {
		for _, name := range names {
			env = append(env, fmt.Sprint(name, "=", value))
		}
	}
	set(p.id, "SLURM_STEP_ID", "SLURM_STEPID")
	set(total, "SLURM_STEP_NUM_TASKS")
	set(len(names), "SLURM_STEP_NUM_NODES")
	if !p.preserveEnv {
		set(total, "SLURM_NTASKS", "SLURM_NPROCS")
		set(len(names), "SLURM_NNODES")
	}
	for name, value := range p.gpuVariables {
		set(value, name)
	}
	set(strings.Join(names, ","), "SLURM_STEP_NODELIST")
	set(jobspec.Repeated(p.ranks), "SLURM_TASKS_PER_NODE", "SLURM_STEP_TASKS_PER_NODE")
	if p.cpusPerTask > 0 {
		set(p.cpusPerTask, "SLURM_CPUS_PER_TASK")
	}
	if common.PMI {
		set(total, "PMI_SIZE")
	}
	if common.PMI && total > 1 && !p.startsLauncher() {
		env = append(env, noPMIx, onlyPMI1)
	}
	first := 0
	for node, count := range p.ranks {
		l, numbers := common, []string{}
		for rank := first; rank < first+count; rank++ {
			r := rankLaunch{Number: rank}
			r.Env = []string{fmt.Sprint("SLURM_PROCID=", rank), fmt.Sprint("SLURM_LOCALID=", rank-first)}
			for stream := range r.Files {
				r.Files[stream] = p.rankFile(stream, node, rank)
			}
			l.Ranks, numbers = append(l.Ranks, r), append(numbers, strconv.Itoa(rank))
		}
		l.Env = append(slices.Clip(env), fmt.Sprint("SLURM_NODEID=", node), "SLURM_GTIDS="+strings.Join(numbers, ","))
		all, first = append(all, l), first+count
	}
	return all
}
