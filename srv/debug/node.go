package debug

import (
	"cmp"
	"path"
	"slices"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job"
	"missingos/srv/rpc"
)

// Tree is the name of the directory below /dc.
const Tree = "debug"

// A Node gives the handlers of this node the tasks that their callers may debug.
type Node struct {
	Driver *driver.Driver // nil if the node runs no tasks
	Auth   job.Authority
}

// Tasks returns the tasks of a job that run on this node, by index. It fails unless [Node.Admit] accepts each.
func (n *Node) Tasks(h *dcpb.Header, jobID uint64, verb dc.Verb, file string) ([]*driver.Process, error) {
	var tasks []*driver.Process
	for _, p := range n.Driver.Running() {
		if a := p.Task().Attempt; a.Job == jobID {
			if err := n.Admit(h, a, verb, file); err == nil {
				tasks = append(tasks, p)
			} else if dc.KindOf(err) != dc.NotFound { // else it is only being set up
				return nil, err
			}
		}
	}
	slices.SortFunc(tasks, func(a, b *driver.Process) int {
		return cmp.Compare(a.Task().Attempt.Task, b.Task().Attempt.Task)
	})
	return tasks, nil
}

// Admit checks that the sender of a request may run a command in an attempt, and that the policy allows it verb on a
// file of /dc/debug/JOB. The attempt may have ended. The error is dc.NotFound once the node has no record of it.
func (n *Node) Admit(h *dcpb.Header, a *work.Attempt, verb dc.Verb, file string) error {
	if n.Driver == nil {
		return dc.Errorf(dc.NotFound, Tree, "", "this node runs no tasks")
	}
	attempts := job.Attempts{Kept: n.Driver, Auth: n.Auth}
	name, err := attempts.AdmitDebugger(h, a)
	if err != nil {
		return err
	}
	return n.Auth.Authorize(rpc.Principal(h), verb, path.Join(Tree, name, file))
}
