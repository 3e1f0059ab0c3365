package ctl

import (
	"cmp"
	"slices"
	"strconv"
)

// A heldGPU is a line of /dc/jobs/.dc/gpus.
type heldGPU struct {
	Node string `json:"node"`
	GPU  int    `json:"gpu"`
	Job  string `json:"job"`
	Task int    `json:"task"`
	UID  int    `json:"uid"`
}

// readHeldGPUs asks the leader of the jobs group. The other tables of top need no leader, so they never wait for it.
func readHeldGPUs(env *Env) (held []heldGPU) {
	t, err := env.readTable("jobs/.dc/gpus")
	if err != nil { // an older daemon has no such file
		return nil
	}
	for _, row := range t.rows {
		number := func(column string) int { n, _ := strconv.Atoi(t.cell(row, column)); return n }
		held = append(held, heldGPU{t.cell(row, "node"), number("gpu"), t.cell(row, "job"), number("task"), number("owner")})
	}
	return held
}

// A gpuReader has the latest answer of readHeldGPUs, and at most one call under way.
type gpuReader struct {
	latest  []heldGPU
	pending chan []heldGPU
}

// start begins a call unless the last one has not returned.
func (g *gpuReader) start(env *Env) {
	if g.pending == nil {
		g.pending = make(chan []heldGPU, 1)
		go func(answer chan<- []heldGPU) { answer <- readHeldGPUs(env) }(g.pending)
	}
}

// of returns the GPUs of the tasks that have a process in the listing, so that the filters of top hold for them too.
func (g *gpuReader) of(l *listing) []heldGPU {
	select {
	case g.latest = <-g.pending:
		g.pending = nil
	default:
	}
	if len(g.latest) == 0 {
		return nil
	}
	listed := map[heldGPU]bool{}
	for _, p := range l.processes {
		if p.Task != nil {
			listed[heldGPU{Node: p.Node, Job: p.Job, Task: int(*p.Task)}] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(g.latest), func(h heldGPU) bool {
		return !listed[heldGPU{Node: h.Node, Job: h.Job, Task: h.Task}]
	})
}

// withGPUs adds a column to a table of nodes or jobs, if any GPU is held.
func withGPUs(t *table, held []heldGPU) *table {
	if len(held) == 0 {
		return t
	}
	t.columns = append(t.columns, "gpus")
	for i, row := range t.rows {
		var places []gpuPlace
		for _, h := range held {
			if t.columns[0] == "node" && h.Node == row[0] {
				places = append(places, gpuPlace{h.Job, uint64(h.GPU)})
			} else if t.columns[0] == "job" && h.Job == row[0] {
				places = append(places, gpuPlace{h.Node, uint64(h.GPU)})
			}
		}
		t.rows[i] = append(row, cmp.Or(gpusText(places), "-"))
	}
	return t
}

// A gpuPlace is the number of a GPU, with its node or its holder.
type gpuPlace struct {
	name   string
	number uint64
}

// gpusText writes n1:0,1+n2:3.
func gpusText(places []gpuPlace) (text string) {
	slices.SortFunc(places, func(a, b gpuPlace) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.number, b.number))
	})
	for i, p := range places {
		switch {
		case i == 0:
			text = p.name + ":"
		case p.name != places[i-1].name:
			text += "+" + p.name + ":"
		default:
			text += ","
		}
		text += strconv.FormatUint(p.number, 10)
	}
	return text
}
