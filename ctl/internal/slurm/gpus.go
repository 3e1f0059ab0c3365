package slurm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// gpuOptions are those of a request's options about GPUs that do not give their number.
type gpuOptions struct {
	gpusPerTask, tasksPerGPU, cpusPerGPU int
	earlierType                          string // of an option whose number another one has replaced
	binding                              *binding
	gpuVariables                         map[string]string // that repeat options as they were given
}

func (r *request) optionsOfGPUs() []option {
	repeated := func(variable string, set func(string) error) func(string) error {
		return func(v string) error {
			if r.gpuVariables == nil {
				r.gpuVariables = map[string]string{}
			}
			r.gpuVariables[variable] = v
			return set(v)
		}
	}
	return []option{
		{"gres", 0, "gpu[:N]", "the GPUs on each node", r.setResources},
		{"gpus", 'G', "N", "the GPUs of the job", repeated("SLURM_GPUS", r.setGPUs(perJob))},
		{"gpus-per-node", 0, "N", "the GPUs on each node", repeated("SLURM_GPUS_PER_NODE", r.setGPUs(perNode))},
		{"gpus-per-task", 0, "N", "GPUs of its own for each process", repeated(perTaskVariable, r.setGPUs(perTask))},
		{"ntasks-per-gpu", 0, "N", "the processes that share a GPU", repeated(perGPUVariable, setCount(&r.tasksPerGPU))},
		{"cpus-per-gpu", 0, "N", "the cores for each GPU", repeated("SLURM_CPUS_PER_GPU", setCount(&r.cpusPerGPU))},
		{"gpu-bind", 0, "TYPE", "none, single:N, per_task:N, map_gpu:LIST or mask_gpu:LIST", repeated(bindVariable,
			func(v string) error {
				if r.binding = parseBinding(v); r.binding == nil {
					r.ignored = append(r.ignored, fmt.Sprintf("--gpu-bind=%.60s", v))
				}
				return nil
			})},
	}
}

// The variables through which the steps of a job inherit its options.
const (
	perTaskVariable = "SLURM_GPUS_PER_TASK"
	perGPUVariable  = "SLURM_NTASKS_PER_GPU"
	bindVariable    = "SLURM_GPU_BIND"
)

// deriveTasks sets the number of tasks where only the options for GPUs give it. It may be called twice.
func (r *request) deriveTasks() error {
	total, _ := strconv.Atoi(r.gpuVariables["SLURM_GPUS"][strings.LastIndex(r.gpuVariables["SLURM_GPUS"], ":")+1:])
	switch {
	case r.tasksPerGPU > 0 && r.gpusPerTask > 0:
		return errors.New("--gpus-per-task is mutually exclusive with --ntasks-per-gpu")
	case r.tasks > 0 || r.tasksPerNode > 0:
	case r.tasksPerGPU > 0 && r.gpus.per == perJob:
		r.tasks = r.tasksPerGPU * int(r.gpus.amount)
	case r.tasksPerGPU > 0:
		r.tasksPerNode = r.tasksPerGPU * int(r.gpus.amount)
	case r.gpusPerTask > 0 && total > 0 && total%r.gpusPerTask == 0:
		r.tasks = total / r.gpusPerTask
	}
	switch { // a total that follows from the tasks is spread as they are, which may be unevenly
	case r.gpus.per != perJob || r.tasks == 0:
	case r.tasks*r.gpusPerTask == int(r.gpus.amount):
		r.gpus = share{amount: int64(r.gpusPerTask), per: perTask}
	case r.tasks == r.tasksPerGPU*int(r.gpus.amount):
		r.gpus = share{}
	}
	return nil
}

// gpusOn returns how many GPUs a request needs on one of its nodes, which has so many tasks.
func (r *request) gpusOn(node, nodes, tasks int) int64 {
	switch {
	case r.gpus.per == perTask:
		return r.gpus.amount * int64(tasks)
	case r.gpus.per == perJob && r.gpus.amount > 0:
		return max(1, (r.gpus.amount+int64(nodes-1-node))/int64(nodes))
	case r.gpus.per == 0 && r.tasksPerGPU > 0:
		return int64((tasks + r.tasksPerGPU - 1) / r.tasksPerGPU)
	}
	return r.gpus.amount
}

// takeAllGPUs gives a job with --exclusive the GPUs of its nodes. All nodes get the same, so it takes only as many as
// each of the fitting nodes has and the quota allows: more would keep it from nodes on which it can run, or from all.
func (e *Env) takeAllGPUs(a *allocation, fitting []node) {
	up := slices.DeleteFunc(slices.Clone(fitting), func(n node) bool { return n.state != work.NodeUp })
	if len(up) >= a.layout.Nodes {
		fitting = up
	}
	var counts []int64
	for _, n := range fitting {
		counts = append(counts, n.capacity[work.GPU])
	}
	gpus, most := slices.Min(counts), slices.Max(counts)
	if most == a.need[work.GPU] {
		return
	}
	why := "some of its nodes have no more; choose others with --gres, --partition or --constraint"
	switch quota, err := e.gpuQuota(); {
	case err != nil:
		gpus, why = 0, fmt.Sprintf("your quota is unknown (%v); ask for them with --gres", err)
	case quota > 0 && quota/int64(a.layout.Nodes) < gpus:
		gpus, why = quota/int64(a.layout.Nodes), fmt.Sprintf("your quota is %d", quota)
	}
	if a.need[work.GPU] = max(a.need[work.GPU], gpus); a.need[work.GPU] < most {
		e.warnf("--exclusive takes %d GPUs on each node: %s", a.need[work.GPU], why)
	}
}

// gpuQuota returns the caller's quota of GPUs, or 0.
func (e *Env) gpuQuota() (int64, error) {
	mount, err := e.Mount()
	if err != nil {
		return 0, err
	}
	settings, err := os.ReadFile(filepath.Join(mount, "jobs/.dc/ctl"))
	if err != nil || !strings.Contains(string(settings), " gpu=") {
		return 0, err
	}
	who, err := os.ReadFile(filepath.Join(mount, ".dc/whoami")) // the cluster may know the caller by another uid
	if err != nil {
		return 0, err
	}
	for _, word := range wordsAfter(settings, "quota "+strings.Join(wordsAfter(who, "uid"), "")) {
		if amount, ok := strings.CutPrefix(word, "gpu="); ok {
			return jobspec.ParseAmount(work.GPU, amount)
		}
	}
	return 0, nil
}

// wordsAfter returns the rest of the first line that begins with some words.
func wordsAfter(text []byte, start string) []string {
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, start+" "); ok {
			return strings.Fields(rest)
		}
	}
	return nil
}
