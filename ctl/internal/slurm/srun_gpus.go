package slurm

import (
	"cmp"
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
)

// A binding is the value of --gpu-bind. Without any field set, each rank sees all GPUs that the step has on its node.
type binding struct {
	perTask, perGPU int
	masks           []repeatedMask // for the ranks of a node in turn
	byDefault       bool           // the ranks are bound as they are without the option
}

// A repeatedMask has a bit for each of the step's GPUs on a node.
type repeatedMask struct {
	mask  uint64
	times int
}

// parseBinding returns nil for a value that it does not know.
func parseBinding(v string) *binding {
	b := &binding{}
	switch kind, value, _ := strings.Cut(strings.TrimPrefix(v, "verbose,"), ":"); kind {
	case "none":
	case "closest", "verbose": // processes are not bound to cores, so all GPUs are equally close
		b.byDefault = true
	case "per_task":
		if setCount(&b.perTask)(value) != nil {
			return nil
		}
	case "single":
		if setCount(&b.perGPU)(value) != nil {
			return nil
		}
	case "map_gpu", "mask_gpu":
		for item := range strings.SplitSeq(value, ",") {
			number, times, repeated := strings.Cut(item, "*")
			digits, hex := strings.CutPrefix(number, "0x")
			base, m := 10, repeatedMask{times: 1}
			if hex || kind == "mask_gpu" {
				base = 16
			}
			n, err := strconv.ParseUint(digits, base, 64)
			if m.mask = n; kind == "map_gpu" {
				m.mask = 1 << n
			}
			if err != nil || repeated && setCount(&m.times)(times) != nil {
				return nil
			}
			b.masks = append(b.masks, m)
		}
	default:
		return nil
	}
	return b
}

// choose returns those of the step's GPUs on a node that a rank there gets. It returns none if a mask names none.
func (b *binding) choose(gpus []int, rank int) (own []int) {
	switch {
	case len(gpus) == 0:
	case b.perTask > 0:
		for i := range min(b.perTask, len(gpus)) {
			own = append(own, gpus[(rank*b.perTask+i)%len(gpus)])
		}
	case b.perGPU > 0:
		own = []int{gpus[rank/b.perGPU%len(gpus)]}
	case b.masks != nil:
		turn := 0
		for ; rank >= b.masks[turn].times; turn = (turn + 1) % len(b.masks) {
			rank -= b.masks[turn].times
		}
		for mask := b.masks[turn].mask; mask != 0 && bits.TrailingZeros64(mask) < len(gpus); mask &= mask - 1 {
			own = append(own, gpus[bits.TrailingZeros64(mask)])
		}
	default:
		own = gpus
	}
	return own
}

// launchers are the daemons that mpirun starts through srun. Their children are the ranks.
var launchers = []string{"orted", "prted", "hydra_pmi_proxy", "hydra_bstrap_proxy"}

func (p *stepPlan) startsLauncher() bool {
	return p.externalLauncher || len(p.argv) > 0 && slices.Contains(launchers, filepath.Base(p.argv[0]))
}

// inheritGPUs gives a step the job's options about GPUs, unless it has its own.
func (e *Env) inheritGPUs(p *stepPlan) {
	if p.jobShare.gpus == 0 || p.startsLauncher() {
		return
	}
	if p.binding == nil && p.gpusPerTask+p.tasksPerGPU == 0 {
		p.binding = parseBinding(e.getenv(bindVariable))
	}
	if p.request.gpus.per == 0 && p.tasksPerGPU == 0 { // a variable that is not set gives an error, and changes nothing
		p.inheritedGPUs = p.setGPUs(perTask)(e.getenv(perTaskVariable)) == nil ||
			setCount(&p.tasksPerGPU)(e.getenv(perGPUVariable)) == nil
	}
}

// ownGPUs returns how many GPUs the job has on each node.
func (e *Env) ownGPUs() int {
	if list := e.getenv(jobspec.GPUsVariable); list != "" {
		return len(strings.Split(list, ","))
	}
	count, _ := strconv.ParseUint(e.getenv("SLURM_GPUS_ON_NODE"), 10, 16) // below salloc
	return int(count)
}

// planGPUs returns how many GPUs a step takes on each node with these ranks, and the most that it has asked for on one.
// It returns nil for a step that asks for none, and so shares all.
func (a *jobShare) planGPUs(o *stepOptions, ranks []int) (counts []int, asked int) {
	if o.gpus.per == 0 && o.tasksPerGPU == 0 {
		return nil, 0
	}
	for node, tasks := range ranks {
		n := int(o.gpusOn(node, len(ranks), tasks))
		counts, asked = append(counts, min(n, a.gpus)), max(asked, n)
	}
	return counts, asked
}

// firstGPUs returns the GPUs of a step that need not mind others.
func firstGPUs(count int) []int {
	gpus := make([]int, count)
	for i := range gpus {
		gpus[i] = i
	}
	return gpus
}

// bindGPUs divides the step's GPUs among the ranks of each node.
func (s *step) bindGPUs(launches []launch) {
	if s.jobShare.gpus == 0 || s.taken == nil && s.binding == nil {
		return
	}
	b, warned := s.binding, false
	if b == nil || b.byDefault {
		b = &binding{perTask: s.gpusPerTask, perGPU: s.tasksPerGPU}
	}
	for node := range launches {
		l, gpus := &launches[node], firstGPUs(s.jobShare.gpus)
		if s.taken != nil {
			gpus = s.taken[node]
		}
		l.DividesGPUs, l.StepGPUs = true, len(gpus)
		for i := range l.Ranks {
			r := &l.Ranks[i]
			if r.GPUs = b.choose(gpus, i); r.GPUs != nil || len(gpus) == 0 {
				continue
			}
			if r.GPUs = gpus[:1]; !warned {
				s.e.warnf("--gpu-bind names none of the step's %d GPUs for task %d, which gets the first", len(gpus), r.Number)
				warned = true
			}
		}
	}
}

// gpuEnvironment returns a rank's variables about GPUs. Only its node knows which ones the job has there.
func (n *nodeStep) gpuEnvironment(r rankLaunch) (env []string) {
	all := n.e.getenv(jobspec.GPUsVariable)
	if !n.DividesGPUs {
		if all != "" {
			env = []string{"SLURM_STEP_GPUS=" + cmp.Or(n.e.getenv("SLURM_STEP_GPUS"), n.e.getenv("SLURM_JOB_GPUS"))}
		}
		return env
	}
	all = cmp.Or(all, n.e.getenv("CUDA_VISIBLE_DEVICES")) // in a task that 0.14 has started
	pick := func(list string) (own []string) {
		items := strings.Split(list, ",")
		for _, at := range r.GPUs {
			if at < len(items) {
				own = append(own, items[at])
			}
		}
		return own
	}
	for name, value := range jobspec.GPUVariables(pick(all), os.Stat) {
		env = append(env, name+"="+value)
	}
	return append(env, fmt.Sprint("SLURM_GPUS_ON_NODE=", n.StepGPUs),
		"SLURM_STEP_GPUS="+strings.Join(pick(cmp.Or(n.e.getenv("SLURM_JOB_GPUS"), all)), ","))
}
