package jobfs

import (
	"context"
	"fmt"

	"missingos/srv/dc/work"
)

const gpuColumns = "node gpu job task owner since"

// gpus is /dc/jobs/.dc/gpus, which has a line for each GPU that a running task holds.
func (r *room) gpus() func(context.Context) ([]byte, error) {
	seen := 0
	return func(ctx context.Context) (text []byte, _ error) {
		for len(text) == 0 { // an empty page would end the file
			loads, err := r.jobs.Loads(ctx, seen)
			if err != nil || len(loads) == 0 {
				return nil, err
			}
			seen += len(loads)
			for _, l := range loads {
				for _, g := range l.Gpus {
					text = fmt.Appendln(text, l.Node.Name, g.Number, g.JobName, g.Task, g.Uid, stamp(g.SinceMs))
				}
			}
		}
		return text, nil
	}
}

func nodeGPUs(l *work.Load) (all []work.NodeGPU) {
	for _, g := range l.Gpus {
		all = append(all, work.NodeGPU{Number: g.Number, ID: g.Job, Job: g.JobName, Task: g.Task, UID: g.Uid})
	}
	return all
}
