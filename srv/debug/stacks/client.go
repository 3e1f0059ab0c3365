package stacks

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"missingos/srv/dc"
	"missingos/srv/debug"
	"missingos/srv/debug/stacks/stackspb"
	"missingos/srv/tree"
)

// Read asks the nodes that run a job's tasks. The tasks of a node that does not answer become a Problem.
func Read(ctx context.Context, c *debug.Client, job uint64) (Report, error) {
	placed, err := c.Placement(ctx, job)
	if err != nil {
		return Report{}, err
	}
	b := newBuilder()
	call := tree.Call{
		Method: stackspb.Stacks_Read_FullMethodName, Request: &stackspb.ReadRequest{Job: job}, Nodes: c.Members(placed),
	}
	var denied error
	ended := func(n tree.Member, err error) {
		if err == nil {
			return
		}
		if dc.KindOf(err) == dc.Denied {
			denied = err
		}
		for _, t := range placed[n.ID] {
			b.problem(fmt.Sprintf("no answer from %s: %v", n.Name, err), t.Index)
		}
	}
	receive := func(n tree.Member, reply *stackspb.ReadReply) error {
		if len(reply.Report) > 0 {
			ended(n, b.merge(reply.Report))
		}
		return nil
	}
	asking, cancel := context.WithTimeout(ctx, Timeout+2*time.Second)
	defer cancel()
	_ = tree.Stream(asking, c.Fanout, call, receive, ended) // ended is told of the timeout
	return b.report(), denied
}

func (b *builder) merge(report []byte) error {
	var r Report
	if err := json.Unmarshal(report, &r); err != nil {
		return err
	}
	for _, g := range r.Groups {
		b.add(g)
	}
	for _, p := range r.Problems {
		b.problem(p.Reason, p.Tasks...)
	}
	return nil
}
