package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// specsPause is how often a task that waits for GPUs looks whether a new spec has added some.
const specsPause = 5 * time.Second

// A deviceChooser is a Runner that reads CDI specs, as [driver.Driver] does.
type deviceChooser interface {
	ChooseDevices(t *driver.Task, holders []*driver.Task, labelled bool) (bool, error)
}

// gpuHolders are the tasks that have GPUs.
type gpuHolders struct {
	mu      sync.Mutex
	holders map[string]*driver.Task // by attempt
	freed   chan struct{}           // closed and replaced when one leaves
}

// claimDevices gives a task its devices, and GPUs that it holds from then on. It blocks while other tasks have those.
// The leader does not know of all of them: some are retired, and some have not reported their GPUs yet.
func (a *Agent) claimDevices(ctx context.Context, job *driver.Task) error {
	for {
		freed, err := a.tryDevices(job)
		if freed == nil {
			return err
		}
		select {
		case <-freed:
		case <-time.After(specsPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// tryDevices returns a channel if the task has to wait.
func (a *Agent) tryDevices(job *driver.Task) (freed <-chan struct{}, _ error) {
	a.gpus.mu.Lock()
	defer a.gpus.mu.Unlock()
	if chooser, ok := a.cfg.Runner.(deviceChooser); ok {
		_, unlabelled := jobspec.ParseAmount(work.GPU, a.node.Load().GetLabels()[work.GPU.String()])
		chosen, err := chooser.ChooseDevices(job, slices.Collect(maps.Values(a.gpus.holders)), unlabelled == nil)
		if err != nil {
			return nil, err
		} else if !chosen {
			return a.gpus.freed, nil
		}
	}
	if len(job.GPUs) == 0 && job.Spec.Need[work.GPU] > 0 {
		a.gpus.numberLocked(job)
	}
	a.gpus.holdLocked(job, true)
	return nil, nil
}

// numberLocked takes the lowest free numbers, on a node that only has a label for its GPUs.
func (g *gpuHolders) numberLocked(job *driver.Task) {
	held := map[uint32]bool{}
	for _, t := range g.holders {
		for _, n := range t.GPUs {
			held[n] = true
		}
	}
	var numbers []string
	for n := uint32(0); int64(len(numbers)) < job.Spec.Need[work.GPU]; n++ {
		if !held[n] {
			job.GPUs, numbers = append(job.GPUs, n), append(numbers, fmt.Sprint(n))
		}
	}
	job.Env["CUDA_VISIBLE_DEVICES"] = strings.Join(numbers, ",")
}

func (g *gpuHolders) holdLocked(t *driver.Task, held bool) {
	switch {
	case len(t.GPUs) == 0:
	case held:
		g.holders[t.Attempt.Name()] = t
	default:
		delete(g.holders, t.Attempt.Name())
		close(g.freed)
		g.freed = make(chan struct{})
	}
}
