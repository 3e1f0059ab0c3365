package ctl

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

const (
	// The input is read ahead of the output by at most so much, and by the tasks of one job.
	maxXargsItems = 5_000_000
	maxXargsBytes = 256 * dc.MiB
	// gatherTime is how long the first tasks wait for the rest of the input. Most inputs end sooner, and are then
	// checked before anything runs.
	gatherTime = 100 * time.Millisecond
)

// An xargsTask is the items of one task.
type xargsTask struct {
	items  []string
	digest [12]byte // of the command, the directory and the input up to here
}

// A taskQueue holds the tasks that have been read and are not printed yet.
type taskQueue struct {
	changed chan struct{} // holds a token when the status has changed
	freed   chan struct{} // holds a token when there may be space

	mu sync.Mutex
	queueStatus
	tasks                  []xargsTask
	items, bytes, maxTasks int
}

type queueStatus struct {
	first, count int      // the tasks from first up to count are in the queue
	digest       [12]byte // of the last task that was read
	full         bool     // a further task waits for space
	ended        bool     // all of the input has been read
	err          error    // of reading it
}

func newTaskQueue() *taskQueue {
	return &taskQueue{changed: make(chan struct{}, 1), freed: make(chan struct{}, 1), maxTasks: dc.MaxJobTasks}
}

// commandText is what the digests begin with. It is the same for runs that do the same, from whichever mount.
func (r *xargsRun) commandText() []byte {
	return fmt.Appendf(nil, "%q %q %d", r.template.words, r.workdir, r.perTask)
}

// readTasks fills the queue until the input or ctx ends.
func (r *xargsRun) readTasks(ctx context.Context) {
	var err error
	input := &interruptibleInput{r.env.Stdin, time.Now(), func() bool { return !retry.Sleep(ctx, stdinPoll) }}
	items := func(yield func(string) bool) { err = readItems(input, r.null, yield) }
	sum, divided := sha256.New(), false
	sum.Write(r.commandText())
	for batch := range r.template.batches(items, r.perTask) {
		if divided { // where a batch is divided depends on the mount
			fmt.Fprint(sum, " |")
		}
		for _, item := range batch {
			item = r.template.mark(item)
			fmt.Fprintf(sum, " %d:%s", len(item), item)
		}
		if divided = len(batch) < r.perTask; err != nil || !r.queue.add(ctx, xargsTask{batch, [12]byte(sum.Sum(nil))}) {
			break
		}
	}
	if ctx.Err() == nil {
		r.queue.update(func() { r.queue.ended, r.queue.err = err == nil, err })
	}
}

// An interruptibleInput does not report an end that comes with a Ctrl-C, which has then killed the producer.
type interruptibleInput struct {
	io.Reader
	opened      time.Time
	interrupted func() bool // waits a moment for the signal
}

func (in *interruptibleInput) Read(p []byte) (int, error) {
	n, err := in.Reader.Read(p)
	if errors.Is(err, io.EOF) && time.Since(in.opened) > gatherTime/2 && in.interrupted() {
		return 0, context.Canceled
	}
	return n, err
}

func (q *taskQueue) update(change func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change()
	chans.Wake(q.changed)
}

// add waits for space. It returns false if ctx ends first.
func (q *taskQueue) add(ctx context.Context, t xargsTask) bool {
	for {
		added := false
		q.update(func() {
			q.full = len(q.tasks) >= q.maxTasks || q.items >= maxXargsItems || q.bytes >= maxXargsBytes
			if added = !q.full; added {
				q.tasks, q.count, q.digest = append(q.tasks, t), q.count+1, t.digest
				q.accountLocked(t, 1)
			}
		})
		if added {
			return true
		}
		select {
		case <-q.freed:
		case <-ctx.Done():
			return false
		}
	}
}

func (q *taskQueue) accountLocked(t xargsTask, sign int) {
	q.items += sign * len(t.items)
	for _, item := range t.items {
		q.bytes += sign * len(item)
	}
}

// release forgets the tasks before this one.
func (q *taskQueue) release(task int) {
	q.free(func() {
		for ; q.first < task; q.first++ {
			q.accountLocked(q.tasks[0], -1)
			q.tasks[0], q.tasks = xargsTask{}, q.tasks[1:]
		}
	})
}

func (q *taskQueue) setMaxTasks(n int) { q.free(func() { q.maxTasks = n }) }

func (q *taskQueue) free(change func()) {
	q.update(func() {
		change()
		q.full = false // add looks again
	})
	chans.Wake(q.freed)
}

func (q *taskQueue) status() queueStatus {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.queueStatus
}

func (q *taskQueue) task(n int) xargsTask {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.tasks[n-q.first]
}

// await waits until ready holds, or the input has ended. It fails if the input cannot be read.
func (q *taskQueue) await(ctx context.Context, ready func(queueStatus) bool) (queueStatus, error) {
	for {
		if s := q.status(); s.err != nil || s.ended || ready(s) {
			return s, s.err
		}
		select {
		case <-q.changed:
		case <-ctx.Done():
			return q.status(), ctx.Err()
		}
	}
}

// gather waits for the first task, and for a moment for the others.
func (q *taskQueue) gather(ctx context.Context) error {
	brief, cancel := context.WithTimeout(ctx, gatherTime)
	defer cancel()
	_, _ = q.await(brief, func(s queueStatus) bool { return s.full }) // the next call gives the error
	_, err := q.await(ctx, func(s queueStatus) bool { return s.count > 0 })
	return err
}
