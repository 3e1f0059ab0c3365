package topicfs

import (
	"context"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/suspend"
)

// The leases of a frozen task are postponed three times in a visibility timeout, within these bounds.
const (
	minPostponeEvery = 50 * time.Millisecond
	maxPostponeEvery = time.Second
)

// joinTask keeps what a task takes leased while the task is frozen. That outlasts the reader: a message of `take` may
// be acknowledged long after the file was closed.
func (r *reader) joinTask(ctx context.Context) {
	if r.timers = synth.TaskTimers(ctx); r.timers == nil {
		return
	}
	r.consumer.SetHolder(r.timers.Holder)
	leases := r.group.store.Consumer(r.group.d, r.group.name) // the reader's own would keep its buffers in memory
	leases.SetHolder(r.timers.Holder)
	opener, _ := dc.PrincipalOf(ctx)
	r.timers.Add(r.group.key, suspend.Remote{
		Every: min(max(*r.settings.Visibility/3, minPostponeEvery), maxPostponeEvery),
		Postpone: func(ctx context.Context, by time.Duration) error {
			return leases.Postpone(dc.WithPrincipal(ctx, opener), by)
		},
	})
}
