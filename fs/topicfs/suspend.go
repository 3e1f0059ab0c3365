package topicfs

import (
	"context"
	"fmt"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/suspend"
)

// The leases of a frozen task are postponed three times in a visibility timeout, within these bounds.
const (
	minPostponeEvery = 50 * time.Millisecond
	maxPostponeEvery = time.Second
)

// joinTask keeps what a task takes leased while the task is frozen. That outlasts the reader: a message of `take` may
// be acknowledged long after the file was closed.
func (r *reader) joinTask(timers *suspend.Timers) {
	r.mu.Lock()
	r.timers = timers
	r.mu.Unlock()
	leases := r.leasesOfTask()
	opener, _ := dc.PrincipalOf(r.ctx)
	timers.Add(fmt.Sprint(r.group.key, " ", r.holder), suspend.Remote{
		Every: min(max(*r.settings.Visibility/3, minPostponeEvery), maxPostponeEvery),
		Postpone: func(ctx context.Context, by time.Duration) error {
			return leases.Postpone(dc.WithPrincipal(ctx, opener), by)
		},
	})
}

// leasesOfTask is not the reader's own consumer, which would keep its buffers in memory.
func (r *reader) leasesOfTask() *client.Consumer {
	leases := r.group.store.Consumer(r.group.d, r.group.name)
	leases.SetHolder(r.holder)
	return leases
}

// rejoinTask is joinTask for a resumed reader, whose task is adopted a little later. It ends with the reader.
func (r *reader) rejoinTask() {
	ctx, cancel := context.WithTimeout(r.ctx, dc.JobRestartLease)
	defer cancel()
	for retry.Sleep(ctx, minPostponeEvery) {
		if timers := synth.TaskTimers(ctx); timers != nil {
			r.joinTask(timers)
			return
		}
	}
}
