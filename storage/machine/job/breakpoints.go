package job

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// setBreakpoints replaces the list, if b names the present revision.
func (j *openJob) setBreakpoints(b *work.Breakpoints) error {
	if b.GetRevision() != j.Breakpoints.GetRevision() {
		return dc.Errorf(dc.Stale, opControl, j.Name, "the breakpoints have changed meanwhile")
	}
	j.Breakpoints = &work.Breakpoints{Revision: b.GetRevision() + 1, List: b.GetList(), Hit: j.Breakpoints.GetHit()}
	return nil
}

// hitBreakpoint freezes a job that is not frozen and still has the breakpoint of c.
func (j *openJob) hitBreakpoint(c *work.Control) {
	for _, hit := range c.Breakpoints.GetList() {
		same := func(b *work.Breakpoint) bool { return proto.Equal(b, hit) }
		if !j.Paused && slices.ContainsFunc(j.Breakpoints.GetList(), same) {
			j.pause(c.Freeze)
			j.Breakpoints.Hit = true
		}
	}
}

// thawBreakpoints starts a new revision. If nobody has attended to a hit, it removes all breakpoints, or they would
// freeze the job again and again.
func (j *openJob) thawBreakpoints(expired bool) {
	b := j.Breakpoints
	if b == nil || expired && b.Hit {
		j.removeBreakpoints()
		return
	}
	if b.Revision, b.Hit = b.Revision+1, false; expired {
		for _, each := range b.List {
			each.Version = "" // the leader reads it again
		}
	}
}

func (j *openJob) removeBreakpoints() {
	if j.Breakpoints != nil {
		j.Breakpoints = &work.Breakpoints{Revision: j.Breakpoints.Revision + 1}
	}
}
