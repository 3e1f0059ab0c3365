package agent

import (
	"context"

	"missingos/srv/dc/work"
)

// A TaskWatcher matches the breakpoints of a job against one task. Its methods are called by one goroutine.
type TaskWatcher interface {
	// Order is called before each order takes effect, and when the task has started. b is nil if the task is to end.
	// unbegun says that the task cannot begin before Order returns.
	Order(b *work.Breakpoints, paused, unbegun bool)
	// Close is called when the task has ended, before that is reported, or when ctx has ended.
	Close(ctx context.Context)
}

func (s *steering) passBreakpoints(o order) {
	if s.watcher == nil {
		if o.as.Breakpoints == nil || s.agent.cfg.Breakpoints == nil || s.process.Task() == nil {
			return
		}
		s.watcher = s.agent.cfg.Breakpoints(s.process)
	}
	if o.ends() {
		s.watcher.Order(nil, false, false)
	} else {
		s.watcher.Order(o.as.Breakpoints, o.as.Paused, s.deadline == 0 && !s.adopted)
	}
}
