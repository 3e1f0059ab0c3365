package cell

import (
	"fmt"
	"math"
	"math/rand/v2"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A Workload is a cell's nodes, and jobs that nearly fill them.
type Workload struct {
	Nodes []*work.Node
	Jobs  []Job
	Tasks int
}

// A Job is a spec and its owner.
type Job struct {
	UID  uint32
	Spec string
}

const (
	tasksPerNode = 50
	tasksPerJob  = 100
	nodesPerRack = 40
	users        = 20
	firstNode    = 1000 // below are the ids of real ones

	// The jobs ask for so much of the cell.
	cpuAsked, memoryAsked = 0.96, 0.90
)

// NewWorkload makes the same one for the same arguments: nodes of three sizes in racks and four zones; services, arrays and gangs at four priorities, of
// twenty users, a fifth with constraints. Sizes of jobs are log-normal; tasks take 0.1 to 8 cores, and 1 to 8 GiB a core.
func NewWorkload(nodes int, seed uint64) *Workload {
	r, w := rand.New(rand.NewPCG(seed, 0)), &Workload{Tasks: nodes * tasksPerNode}
	var asked work.Amount
	for i, count := range sizes(r, w.Tasks/tasksPerJob, w.Tasks) {
		cpu := pick[int64](r, 100, 100, 250, 250, 250, 500, 500, 500, 500, 1000, 1000, 1000, 2000, 2000, 4000, 8000)
		memory := cpu * pick[int64](r, 1, 2, 2, 4, 4, 4, 6, 8) * 1024 / 1000
		asked.Add(int64(count), work.Amount{work.CPU: cpu, work.Memory: memory})
		spec := fmt.Sprintf("#!/bin/true\n#dc name=j%d count=%d cpu=%s memory=%dM %s\n", i, count, work.CPU.Format(cpu), memory, character(r, count))
		w.Jobs = append(w.Jobs, Job{1000 + r.Uint32N(users), spec})
	}
	for i := range nodes {
		size := [...][2]float64{{0.5, 0.5}, {1, 0.75}, {1, 0.75}, {1.5, 2}}[i%4] // of cores and of memory, 1 on average
		name, rack := fmt.Sprint("h", i), i/nodesPerRack
		w.Nodes = append(w.Nodes, &work.Node{
			Id: uint64(firstNode + i), Name: name, Labels: map[string]string{"node": name, "rack": fmt.Sprint("r", rack), "zone": fmt.Sprint("z", rack%4)},
			Capacity: work.Amount{
				work.CPU:    int64(size[0] * float64(asked[work.CPU]) / cpuAsked / float64(nodes)),
				work.Memory: int64(size[1] * float64(asked[work.Memory]) / memoryAsked / float64(nodes)), work.Slots: dc.MaxNodeTasks,
			}.Slice(),
		})
	}
	return w
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func sizes(r *rand.Rand, jobs, tasks int) []int {
	weights, sum := make([]float64, jobs), 0.0
	for i := range weights {
		weights[i] = math.Exp(1.3 * r.NormFloat64())
		sum += weights[i]
	}
	counts, left := make([]int, jobs), tasks
	for i, weight := range weights {
		counts[i] = 1 + int(weight/sum*float64(tasks-jobs))
		left -= counts[i]
	}
	for i := range left {
		counts[i]++
	}
	return counts
}

func character(r *rand.Rand, count int) (directives string) {
	switch kind := r.IntN(10); {
	case kind < 3:
		directives = "type=service " + pick(r, "priority=90 spread=rack", "priority=70 spread=zone", "priority=70")
	case kind == 3 && count <= 256:
		directives = "together=true"
	default:
		directives = pick(r, "priority=50", "priority=30")
	}
	if r.IntN(5) == 0 {
		directives += fmt.Sprintf(" constraint='zone %s z%d'", pick(r, "==", "!="), r.IntN(4))
	}
	return directives
}

// Packing is how near loads are to the bound of bin packing: no placement of the same tasks does with less than this fraction of the nodes that are in use,
// for so much of their cores, or of their memory, is reserved.
func Packing(loads []*work.Load) float64 {
	var reserved, capacity work.Amount
	for _, l := range loads {
		if l.Reserved[work.Slots] > 0 {
			reserved.Add(1, work.AmountOf(l.Reserved))
			capacity.Add(1, work.AmountOf(l.Node.Capacity))
		}
	}
	return reserved.Share(capacity)
}
