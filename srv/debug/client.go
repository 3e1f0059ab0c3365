package debug

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/tree"
)

// A Client debugs jobs for the principal of each call's context. It is safe for concurrent use.
type Client struct {
	Jobs      *client.Jobs
	Fanout    *tree.Fanout
	Directory tree.Directory
}

// A Placement is where the tasks of a job are: for each node, those that are placed or running on it, by index.
type Placement map[dc.NodeID][]*work.Task

// Missing are the tasks of a node that did not answer.
type Missing struct {
	Node  string
	Tasks []uint32 // in ascending order
	Err   error

	id dc.NodeID
}

// Placement asks the leader of jobs.
func (c *Client) Placement(ctx context.Context, job uint64) (Placement, error) {
	placed := Placement{}
	for from := uint32(0); ; {
		tasks, _, err := c.Jobs.Tasks(ctx, job, from, dc.MaxPlanSteps)
		if err != nil {
			return nil, err
		}
		for _, t := range tasks {
			if from = t.Index + 1; t.Active() {
				placed[dc.NodeID(t.Node)] = append(placed[dc.NodeID(t.Node)], t)
			}
		}
		if len(tasks) < dc.MaxPlanSteps {
			return placed, nil
		}
	}
}

// Members lists the nodes of a placement by id. The list is never nil, which would make a tree.Call go to all nodes.
func (c *Client) Members(placed Placement) []tree.Member {
	members := []tree.Member{}
	for _, id := range slices.Sorted(maps.Keys(placed)) {
		m, _ := c.Directory.Member(id)
		m.ID, m.Name = id, cmp.Or(m.Name, id.String())
		members = append(members, m)
	}
	return members
}

// Ask sends a unary call to the nodes that have tasks of a job, and sets call.Nodes to do so. It fails if the job's
// tasks cannot be listed, or if a node refuses the caller. Any other failure of a node makes its tasks Missing.
func Ask[R any, P tree.Message[R]](
	ctx context.Context, c *Client, job uint64, call tree.Call,
) ([]tree.Answer[R], []Missing, error) {
	placed, err := c.Placement(ctx, job)
	if err != nil {
		return nil, nil, err
	}
	return AskPlaced[R, P](ctx, c, placed, call)
}

// AskPlaced is [Ask] for a placement that the caller has, or a part of one.
func AskPlaced[R any, P tree.Message[R]](
	ctx context.Context, c *Client, placed Placement, call tree.Call,
) (answers []tree.Answer[R], missing []Missing, err error) {
	call.Nodes = c.Members(placed)
	answers, failed := tree.Gather[R, P](ctx, c.Fanout, call)
	for _, f := range failed {
		if dc.KindOf(f.Err) == dc.Denied {
			return nil, nil, f.Err
		}
		m := Missing{Node: f.Node.Name, Err: f.Err, id: f.Node.ID}
		for _, t := range placed[f.Node.ID] {
			m.Tasks = append(m.Tasks, t.Index)
		}
		missing = append(missing, m)
	}
	return answers, missing, ctx.Err()
}
