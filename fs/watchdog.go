package fs

import (
	"cmp"
	"log/slog"
	"runtime/pprof"
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// patienceLooks is in how many looks a request becomes overdue. The watchdog counts looks and not time, so that a process
// which was stopped, or gets no processor, has lost nothing of its patience.
const patienceLooks = 12

// A watchdog notices requests whose handlers heed no deadline any more (docs/design/mount.md#watchdog). One serves a mount and the connections of its tasks.
type watchdog struct {
	patience time.Duration
	log      *slog.Logger
	overdue  func()

	mu       sync.Mutex
	requests map[*fuse.InHeader]request // a header is its request's alone until that is answered
	stalled  int                        // looks in a row in which a request was overdue and none of those has ended
}

// A request is one that is being served. It has copies of what is told of it, for its header is its handler's to change.
type request struct {
	node        uint64
	opcode, pid uint32
	looks       int             // that have seen it, and counted
	waits       bool            // it has no deadline ...
	interrupt   <-chan struct{} // ... until this is closed
	door        *synth.Door     // of one that waits
	lock        *fuse.LkIn      // of a SETLKW
}

func newWatchdog(cfg Config, log *slog.Logger) *watchdog {
	w := &watchdog{patience: cmp.Or(cfg.Patience, dc.MountPatience), log: log, overdue: cfg.Overdue, requests: map[*fuse.InHeader]request{}}
	if w.overdue == nil {
		w.overdue = func() {}
	}
	return w
}

// guard has a door tell of requests that rightly take long.
func (w *watchdog) guard(door *synth.Door) {
	door.Waits = func(h *fuse.InHeader, interrupt <-chan struct{}) { w.waits(door, h, interrupt) }
	door.Progress = w.progress
}

// begin notes a request before its handler takes any lock, and gives h for end.
func (w *watchdog) begin(h *fuse.InHeader) *fuse.InHeader {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests[h] = request{node: h.NodeId, opcode: h.Opcode, pid: h.Pid}
	return h
}

// waits hears that a request may block until it is interrupted.
func (w *watchdog) waits(door *synth.Door, h *fuse.InHeader, interrupt <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r, ok := w.requests[h]; ok {
		r.looks, r.waits, r.interrupt, r.door = 0, true, interrupt, door
		w.requests[h] = r
	}
}

// progress hears that a request has got further, and has a new deadline.
func (w *watchdog) progress(h *fuse.InHeader) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r, ok := w.requests[h]; ok {
		r.looks = 0
		w.requests[h] = r
	}
}

func (w *watchdog) end(h *fuse.InHeader) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stalled > 0 && w.requests[h].looks >= patienceLooks {
		w.stalled = 0 // it stood in a queue that moves, and so may the others
	}
	delete(w.requests, h)
}

// run looks until done is closed, or until the mount hangs: then it calls giveUp.
func (w *watchdog) run(done <-chan struct{}, giveUp func()) {
	var telling sync.WaitGroup
	defer telling.Wait()
	period := w.patience / patienceLooks
	for told := false; ; {
		asleep := time.Now()
		select {
		case <-done:
			return
		case <-time.After(period):
		}
		if time.Since(asleep) > 2*period {
			continue // the handlers have not run either
		}
		fresh, some, hangs := w.look()
		if hangs {
			giveUp()
			return
		}
		for range fresh {
			w.overdue()
		}
		if some && !told { // aside: the log may be what the handlers wait for
			telling.Go(func() { w.tell(fresh[0]) })
		}
		told = some
	}
}

// look gives the requests that have just become overdue, and tells whether any is, and whether that has been so for too long.
func (w *watchdog) look() (fresh []request, some, hangs bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for h, r := range w.requests {
		if r.waits && !chans.Closed(r.interrupt) {
			continue
		}
		if r.looks++; r.looks == patienceLooks {
			fresh = append(fresh, r)
		}
		w.requests[h], some = r, some || r.looks >= patienceLooks
	}
	if w.stalled++; !some {
		w.stalled = 0
	}
	return fresh, some, w.stalled > patienceLooks
}

// tell logs a request with the stacks of all goroutines; those that are alike come once.
func (w *watchdog) tell(r request) {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // a Builder does not fail
	w.log.Error("a request of the mount is overdue", "opcode", r.opcode, "inode", r.node, "pid", r.pid, "took", w.patience, "stacks", stacks.String())
}
