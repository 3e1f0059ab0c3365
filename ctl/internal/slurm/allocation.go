package slurm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Without a memory option a job reserves defaultReservedMiB for each core, and has no limit. Under a quota of memory
// it must have a limit, and gets defaultLimitMiB for each core.
const (
	defaultReservedMiB = 256
	defaultLimitMiB    = 1024
)

// A job may have threadsPerCore processes and threads for each core of a node, and at least minThreads. That is half of
// the kernel's default for all of a machine.
const (
	threadsPerCore = 512
	minThreads     = 4096
	maxThreads     = 1 << 22 // the kernel's most
)

// An allocation is a request's resources, worked out for the nodes that the cluster has.
type allocation struct {
	layout      jobspec.Sbatch // its nodes, tasks and cores
	need        work.Amount    // on each node
	unlimited   bool           // its memory is only reserved
	partition   string
	constraints []jobspec.Constraint
}

var errNoSuchNodes = errors.New("Requested node configuration is not available")

// allocate chooses the least number of nodes on which the request fits while they are idle.
func (e *Env) allocate(r *request, nodes []node) (*allocation, error) {
	a := &allocation{}
	if err := cmp.Or(r.deriveTasks(), e.constrain(a, r, nodes)); err != nil {
		return nil, err
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n node) bool {
		return slices.ContainsFunc(a.constraints, func(c jobspec.Constraint) bool { return !c.Matches(n.label(c.Label)) })
	})
	least, most, err := e.nodeRange(r)
	if err != nil {
		return nil, err
	}
	var largest int64
	for _, n := range nodes {
		largest = max(largest, n.capacity[work.CPU])
	}
	var fitting []node
	for count := least; count <= max(least, min(most, len(nodes))); count++ {
		if a.size(r, count); r.exclusive {
			a.need[work.CPU] = max(a.need[work.CPU], largest)
		}
		fitting = slices.DeleteFunc(slices.Clone(nodes), func(n node) bool { return !n.capacity.Covers(&a.need) })
		if len(fitting) >= count {
			if r.exclusive {
				e.takeAllGPUs(a, fitting)
			}
			return a, nil
		}
	}
	return nil, fmt.Errorf("%w: the job needs %d nodes with %s cores, %s of memory and %d GPUs, and there are %d",
		errNoSuchNodes, a.layout.Nodes, work.CPU.Format(a.need[work.CPU]), work.Memory.Format(a.need[work.Memory]),
		a.need[work.GPU], len(fitting))
}

// constrain sets the partition and the conditions on the nodes' labels.
func (e *Env) constrain(a *allocation, r *request, nodes []node) error {
	a.partition = cmp.Or(r.partition, defaultPartition)
	onlyDefault := !slices.ContainsFunc(nodes, func(n node) bool { return n.partition() != defaultPartition })
	if onlyDefault && a.partition != defaultPartition {
		e.warnf("--partition is ignored: no node has the label %s", partitionLabel)
		a.partition = defaultPartition
	}
	partitions := strings.Split(a.partition, ",")
	for _, name := range partitions {
		if !slices.ContainsFunc(nodes, func(n node) bool { return n.partition() == name }) {
			return fmt.Errorf("invalid partition specified: %.60s", name)
		}
	}
	if slices.Contains(partitions, defaultPartition) {
		partitions = append(partitions, "") // nodes without the label
	}
	add := func(label, op string, values ...string) {
		if len(values) > 0 {
			a.constraints = append(a.constraints, jobspec.Constraint{Label: label, Op: op, Value: strings.Join(values, "|")})
		}
	}
	add(partitionLabel, "==", partitions...)
	add("node", "==", r.nodelist...)
	add("node", "!=", r.exclude...)
	for _, feature := range r.features {
		add(feature, "==", "true")
	}
	if r.gpuType != "" {
		add(r.gpuType, "==", "true")
	} else if slices.ContainsFunc(nodes, func(n node) bool { return n.label(r.earlierType) == "true" }) {
		add(r.earlierType, "==", "true") // 0.14 has ignored it, so a type that no node has is no error
	}
	for _, name := range r.nodelist {
		if !slices.ContainsFunc(nodes, func(n node) bool { return n.name == name }) {
			return fmt.Errorf("invalid node name specified: %.60s", name)
		}
	}
	return nil
}

// nodeRange returns the least and the greatest number of nodes that the options allow.
func (e *Env) nodeRange(r *request) (least, most int, err error) {
	least, most = cmp.Or(r.nodes, len(r.nodelist), 1), cmp.Or(r.maxNodes, dc.MaxPlanSteps)
	if r.tasks > 0 && r.tasks < least {
		e.warnf("can't run %d processes on %d nodes, setting nnodes to %[1]d", r.tasks, least)
		least = r.tasks
	}
	if r.tasks > 0 && r.tasksPerNode > 0 {
		least = max(least, (r.tasks+r.tasksPerNode-1)/r.tasksPerNode)
	}
	switch {
	case least > most:
		return 0, 0, fmt.Errorf("%d tasks do not fit on %d nodes with %d on each", r.tasks, most, r.tasksPerNode)
	case r.array != "" && least > 1:
		return 0, 0, errors.New("an array of jobs with several nodes is not supported; submit them one by one")
	case r.tasks == 0 && r.array == "" && r.gpus.per == perJob:
		return least, max(least, min(most, int(r.gpus.amount))), nil
	case r.tasks == 0 || r.array != "":
		return least, least, nil
	}
	return least, min(most, r.tasks), nil
}

// size sets the layout and the needs for a number of nodes. All nodes get what the first one needs.
func (a *allocation) size(r *request, nodes int) {
	a.layout = jobspec.Sbatch{
		Nodes: nodes, Tasks: cmp.Or(r.tasks, nodes*max(1, r.tasksPerNode)),
		TasksPerNode: r.tasksPerNode, CPUsPerTask: max(1, r.cpusPerTask),
	}
	tasks := a.layout.Layout()[0]
	gpus := r.gpusOn(0, nodes, tasks)
	cores := max(int64(tasks)*int64(a.layout.CPUsPerTask), gpus*int64(r.cpusPerGPU))
	memory := r.memory.amount
	switch a.unlimited = memory == 0; {
	case a.unlimited:
		memory = cores * defaultReservedMiB
	case r.memory.per == perCPU:
		memory *= cores
	case r.memory.per == perGPU:
		memory *= max(1, gpus)
	}
	a.need = work.Amount{work.CPU: cores * 1000, work.Memory: memory, work.Disk: r.diskMiB, work.GPU: gpus}
}
