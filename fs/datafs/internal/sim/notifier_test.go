package sim

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/datafs/internal/longlink"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// lastAnswers is how long after its daemon's end the notifier invalidates attributes, at the latest.
const lastAnswers = 400 * time.Millisecond

// A device is one daemon's end of a connection. Goroutines cannot be stopped, so the daemon counts as paused while it
// is cut off, gets no requests, and all that it does to the kernel or the notifier is held back here.
type device struct {
	names    *dcache
	notifier *notifier

	mu   sync.Mutex // taken before that of names
	held []func()   // not nil while the daemon is paused, and after it was killed
}

func (c *dcache) newDevice() *device {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.device = &device{names: c}
	return c.device
}

// do runs f under the lock of the names, as soon as the daemon runs.
func (d *device) do(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.held != nil {
		d.held = append(d.held, f)
		return
	}
	d.names.mu.Lock()
	defer d.names.mu.Unlock()
	f()
}

func (d *device) hold() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.held = []func(){}
}

func (d *device) resume() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.names.mu.Lock()
	defer d.names.mu.Unlock()
	for _, f := range d.held {
		f()
	}
	d.held = nil
}

func (d *device) notify(ino uint64, _, _ int64) fuse.Status {
	d.do(func() { d.names.invalidate(file.Ino(ino)) })
	return fuse.OK
}

func (d *device) Clone() (int, error) { return 0, errors.ErrUnsupported }

func (d *device) Serves(uint64) bool { panic("only the real link asks") }

func (d *device) OldestRequest(dir uint64, except []uint32) (oldest uint64) {
	d.names.mu.Lock()
	defer d.names.mu.Unlock()
	for id, t := range d.names.threads {
		served := t.request != 0 && !t.answered && slices.Contains(t.about, file.Ino(dir))
		if served && !slices.Contains(except, id) && (oldest == 0 || t.request < oldest) {
			oldest = t.request
		}
	}
	return oldest
}

// A notifier takes the place of the child process and of /proc. The leases and the table of names are the real link's.
// Its fields are guarded by the lock of the names.
type notifier struct {
	*longlink.Link
	device *device
	names  *dcache

	slots    map[kernelcache.Slot]file.Ino
	deadline *time.Timer
	guarded  time.Time
}

// newNotifier is host.Link.
func newNotifier(link *longlink.Link, of longlink.Device) kernelcache.Link {
	d := of.(*device)
	d.notifier = &notifier{Link: link, device: d, names: d.names, slots: map[kernelcache.Slot]file.Ino{}}
	return d.notifier
}

func (n *notifier) Generation() (uint64, bool) { return n.names.conn.policy.Generation(), true }

func (n *notifier) Record(p place, ino file.Ino, _ bool) (kernelcache.Slot, error) {
	return n.Link.Record(p, ino, false) // a promise would ask for the child process
}

func (n *notifier) Guard(slot kernelcache.Slot, ino file.Ino) {
	n.device.do(func() { n.slots[slot] = ino })
}

func (n *notifier) GuardAfter(d time.Duration) {
	at := time.Now().Add(d)
	n.device.do(func() {
		if n.deadline != nil {
			n.deadline.Stop()
		}
		if d != 0 {
			n.deadline = time.AfterFunc(time.Until(at), n.invalidateAll)
		}
	})
}

func (n *notifier) invalidateAll() {
	n.names.mu.Lock()
	defer n.names.mu.Unlock()
	for _, ino := range n.slots {
		n.names.invalidate(ino)
	}
	n.guarded = time.Now()
}

func (n *notifier) Guarded() time.Time {
	n.names.mu.Lock()
	defer n.names.mu.Unlock()
	return n.guarded
}

func (n *notifier) HasTaken(thread uint32, request uint64) bool {
	n.names.mu.Lock()
	defer n.names.mu.Unlock()
	t := n.names.threads[thread]
	return t == nil || t.request != request
}

func (n *notifier) CallOf(thread uint32) kernelcache.Call {
	n.names.mu.Lock()
	defer n.names.mu.Unlock()
	if t := n.names.threads[thread]; t != nil {
		return t.call
	}
	return kernelcache.Call{}
}

type expiry struct {
	names *dcache
	dir   file.Ino
	done  chan bool
}

func (n *notifier) Expire(dir file.Ino, names []string) kernelcache.Expiry {
	e := expiry{n.names, dir, make(chan bool, 1)}
	n.device.do(func() { go e.send(names) })
	return e
}

func (e expiry) send(names []string) {
	for _, name := range names {
		e.names.conn.delays.sleep(time.Millisecond)
		e.names.mu.Lock()
		e.names.expire(place{Dir: e.dir, Name: name})
		e.names.mu.Unlock()
	}
	e.done <- true
}

func (e expiry) Done() <-chan bool { return e.done }

func (e expiry) Blocked() bool {
	e.names.mu.Lock()
	defer e.names.mu.Unlock()
	return e.names.inode(e.dir).holders != 0
}

func (w *world) tableOf(node dc.NodeID) string { return filepath.Join(w.dir, node.String()+".long") }

// stopDaemon lets the requests finish that a daemon has read, and then holds back all that it does.
func (w *world) stopDaemon(node dc.NodeID) (stopped [2]*connection) {
	stopped[0], stopped[1] = w.connectionsOf(node)
	for idle := false; !idle; {
		time.Sleep(time.Millisecond)
		idle = stopped[0].pauseIfIdle() && stopped[1].pauseIfIdle()
		if !idle {
			stopped[0].resume()
		}
	}
	for _, c := range stopped {
		c.dcache.device.hold()
	}
	return stopped
}

func (c *connection) pauseIfIdle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = len(c.pending) == 0
	return c.paused
}

func (c *connection) resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = false
	c.resumed.Broadcast()
}

// pause is SIGSTOP and SIGCONT for a daemon.
func (w *world) pause(node dc.NodeID, length time.Duration) {
	stopped := w.stopDaemon(node)
	w.history.note(node.String(), "PAUSED")
	w.impose(node, cut, length)
	for _, c := range stopped {
		c.dcache.device.resume()
		c.resume()
	}
}

// crash kills a daemon, and starts the next one after a gap.
func (w *world) crash(node dc.NodeID, gap time.Duration) {
	for _, c := range w.stopDaemon(node) {
		time.AfterFunc(lastAnswers, c.dcache.device.notifier.invalidateAll)
	}
	w.history.note(node.String(), "KILLED")
	table, err := os.ReadFile(w.tableOf(node))
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	var ended sync.WaitGroup
	ended.Go(func() { w.impose(node, cut, gap) })
	time.Sleep(time.Nanosecond) // the cut begins

	// Its goroutines must end. That changes the table, which a killed daemon would not. It can take longer than the
	// gap, and they must not reach the leader meanwhile.
	w.links[node].endFaultAfter(time.Hour)
	old := w.daemons[node]
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	old.leave()
	_ = old.own.Close(ctx) // it reaches no other node
	old.service.Close()
	w.must(errors.Join(err, old.marks.Close(), old.table.Close(), os.WriteFile(w.tableOf(node), table, 0o600)))
	ended.Wait()
	w.links[node].endFaultAfter(-time.Nanosecond)
	w.cluster.Reconnect(node)
	w.startDaemon(node, nil, [2]json.RawMessage{})
}
