package notifier

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/leaseclock"
)

const (
	// maxSleep bounds each wait for a deadline, since timers stop while the machine is suspended.
	maxSleep = 250 * time.Millisecond
	// lastAnswers is how long after the daemon's end its last answers are given to reach their callers.
	lastAnswers = 400 * time.Millisecond
	// maxOrphaned is how long a next daemon may take to serve the holder of a lock for which an expiry waits.
	maxOrphaned = dc.JobRestartLease + time.Second
)

// A child is the state of the notifier's process.
type child struct {
	memory *memory
	daemon *shim.Conn

	mu       sync.Mutex
	devices  map[uint32]device
	expiring map[device]int
	expiries sync.WaitGroup
}

// Main is the child process. It ends when the daemon has, and nothing is left to withdraw.
func Main() int {
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGPIPE)
	_ = unix.SetNonblock(daemonFD, true)
	c := &child{daemon: shim.NewConn(daemonFD), devices: map[uint32]device{}, expiring: map[device]int{}}
	var err error
	if c.memory, _, err = mapMemory(memoryFD); err != nil || c.daemon.Send(reply{Version: version}) != nil {
		_, _ = os.Stderr.WriteString("dc-shim: dcd starts this program for its mount; do not run it by hand\n")
		return 2
	}
	wake, orphaned := make(chan struct{}, 1), make(chan struct{})
	go func() {
		for events := os.NewFile(wakeFD, "wake"); ; chans.Wake(wake) {
			if _, err := events.Read(make([]byte, 8)); err != nil {
				return
			}
		}
	}()
	go func() {
		defer close(orphaned)
		c.obey()
	}()
	c.guard(wake, orphaned)
	c.finish()
	return 0
}

// obey returns when the daemon has gone.
func (c *child) obey() {
	for {
		var r request
		fds, err := c.daemon.Receive(&r)
		if err != nil {
			return
		}
		c.mu.Lock()
		d, attached := c.devices[r.Connection]
		switch {
		case r.Op == opAttach && len(fds) == 1:
			c.devices[r.Connection] = newDevice(fds[0])
		case r.Op == opDetach && attached:
			delete(c.devices, r.Connection)
			_ = d.file.Close()
		case r.Op == opExpire && attached:
			c.expiring[d]++
			c.expiries.Go(func() { c.expire(d, r) })
		default: // such as a device that did not fit into the table of descriptors
			c.mu.Unlock()
			return
		}
		c.mu.Unlock()
	}
}

func (c *child) expire(d device, r request) {
	// A reply fails only if the daemon has gone.
	sent := d.expire(r.Dir, r.Names, func(thread uint32) { _ = c.daemon.Send(reply{ID: r.ID, Thread: thread}) })
	_ = c.daemon.Send(reply{ID: r.ID, Sent: sent})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.expiring[d]--; c.expiring[d] == 0 {
		delete(c.expiring, d)
	}
}

// guard meets the deadlines. It returns when the daemon has gone and all are met.
func (c *child) guard(wake, orphaned <-chan struct{}) {
	met := map[uint32]int64{}
	latest := time.Duration(1<<63 - 1)
	for {
		next, due := c.deadlines(met, latest)
		if len(due) > 0 {
			c.invalidate(due)
			continue
		}
		var timer <-chan time.Time
		if next > 0 {
			timer = time.After(min(next, maxSleep))
		} else if orphaned == nil {
			return
		}
		select {
		case <-timer:
		case <-wake:
		case <-orphaned:
			_ = c.daemon.Close() // so that a daemon that lives knows
			orphaned, latest = nil, leaseclock.Now()+lastAnswers
		}
	}
}

// deadlines returns the connections whose deadline, or latest, has come, and notes them in met. next is the time until
// the next one, or 0.
func (c *child) deadlines(met map[uint32]int64, latest time.Duration) (next time.Duration, due map[uint64]device) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := leaseclock.Now()
	for number := range uint32(maxConnections) {
		deadline := c.memory.connections[number].deadline.Load()
		if deadline == 0 || deadline == met[number] {
			continue
		}
		left := min(time.Duration(deadline), latest) - now
		d, attached := c.devices[number]
		switch {
		case left <= 0 && attached:
			if due == nil {
				due = map[uint64]device{}
			}
			due[uint64(number)], met[number] = d, deadline
		case left <= 0 && now < latest: // its device is still on its way
			next = time.Millisecond
		case left > 0 && (next == 0 || left < next):
			next = left
		}
	}
	return next, due
}

func (c *child) invalidate(due map[uint64]device) {
	began := leaseclock.Now()
	for i := range c.memory.used.Load() + 1 {
		slot := &c.memory.slots[i]
		if inode := slot.inode.Load(); inode != 0 {
			if d, isDue := due[slot.connection.Load()]; isDue {
				d.invalidate(inode)
			}
		}
	}
	for number := range due {
		c.memory.connections[number].guarded.Store(int64(began))
	}
}

// finish waits for the expiries that are under way. One that waits for a lock keeps its connection open, and so keeps
// the lock's holder waiting. If no daemon comes to answer that, the request fails as it would without this process.
func (c *child) finish() {
	c.mu.Lock()
	for _, d := range c.devices {
		if c.expiring[d] == 0 {
			_ = d.file.Close()
		}
	}
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), maxOrphaned)
	defer cancel()
	if stuck, _ := chans.Await(ctx, 0, func() error { c.expiries.Wait(); return nil }); !stuck {
		return
	}
	c.mu.Lock()
	for d := range c.expiring {
		go d.failRequests()
	}
	c.mu.Unlock()
	c.expiries.Wait()
}
