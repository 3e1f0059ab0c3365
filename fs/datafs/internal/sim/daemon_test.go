package sim

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs"
	"missingos/fs/synth"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/work"
)

// A daemon serves the two connections of a node: its own mount, and that of a task.
type daemon struct {
	service   *writeback.Cache
	own, task *datafs.FS
	leave     func() map[uint64]uint32
	marks     io.Closer
	table     io.Closer // of long entries
}

// A connection is a FUSE connection, which outlives its daemons. It does for restarts what package fs does.
type connection struct {
	*world
	node      dc.NodeID
	name      string
	dropDelay [2]time.Duration // see kernel
	dcache    *dcache          // if the plan has long entries

	// They change only while the connection is paused.
	fs   *datafs.FS
	door *synth.Door

	attempt atomic.Uint32 // of its task
	killed  atomic.Bool   // the daemon has ended that attempt

	mu      sync.Mutex
	resumed *sync.Cond
	files   map[file.Ino]*kernel
	paused  bool
	pending map[<-chan struct{}]*pendingRequest // by their interrupts
	parked  bool                                // interrupted requests wait for the next daemon
	ended   chan struct{}                       // closed when the daemon ends
}

type pendingRequest struct {
	interrupt chan struct{}
	waits     bool // without a deadline
}

// boot starts the first daemon of a node.
func (w *world) boot(node dc.NodeID) {
	for _, task := range []bool{false, true} {
		c := &connection{
			world: w, node: node, name: kernelName(node, task), files: map[file.Ino]*kernel{},
			pending:   map[<-chan struct{}]*pendingRequest{},
			dropDelay: [2]time.Duration{w.delays.upTo(1 + w.plan.dropDelay), w.delays.upTo(1 + w.plan.dropDelay)},
		}
		c.resumed, w.connections[c.name] = sync.NewCond(&c.mu), c
		if w.plan.long {
			c.dcache = newDcache(c)
		}
		if w.plan.quiet { // cached handles need a mount that the daemon finds
			w.must(os.Mkdir(filepath.Join(w.dir, c.name), 0o755))
		}
	}
	w.startDaemon(node, nil, [2]json.RawMessage{})
	w.t.Cleanup(func() {
		d := w.daemons[node]
		d.leave()
		w.must(errors.Join(d.own.Close(context.Background()), d.marks.Close(), d.table.Close()))
	})
}

func (w *world) connectionsOf(node dc.NodeID) (own, task *connection) {
	return w.connections[kernelName(node, false)], w.connections[kernelName(node, true)]
}

// startDaemon takes over what the last daemon has left of the node, if any, and of each connection.
func (w *world) startDaemon(node dc.NodeID, left *handover.State, saved [2]json.RawMessage) {
	own, task := w.connectionsOf(node)
	d, door := &daemon{service: w.cluster.Files(node)}, synth.NewDoor(node, nil)
	w.daemons[node] = d
	if left != nil {
		d.service.Resume(left)
	}
	config := datafs.Config{
		Service: d.service, Node: node, Path: filepath.Join(w.dir, own.name, "data"), Door: door, Inherited: left,
		QuietPages: w.plan.quiet,
	}
	if w.plan.quiet {
		config.Service = stallingService{d.service, w}
	}
	var err error
	if d.table = io.NopCloser(nil); w.plan.long {
		config.Auth = &w.policy
	}
	if d.own = datafs.New(config); w.plan.long {
		d.table, err = d.own.KeepLongEntries(w.tableOf(node), true)
		w.must(err)
	}
	d.marks, err = d.own.Recover(filepath.Join(w.dir, own.name+".marks"), task.kill)
	w.must(err)
	own.attach(d.own, door, left, saved[0])

	guest := &synth.Guest{Root: filepath.Join(w.dir, task.name), Adopted: task.fs != nil}
	if w.plan.attempts {
		guest.Attempt = &work.Attempt{Job: 1, Number: task.attempt.Load()}
	}
	door = synth.NewGuestDoor(node, nil, guest)
	served, leave := d.own.Guest(door, nil)
	d.task, d.leave = served.(*datafs.FS), leave
	d.task.BeginTask(guest, left != nil)
	task.attach(d.task, door, left, saved[1])
	d.own.TasksAdopted()
}

// restart is a planned one, with a time in which the node has no daemon.
func (w *world) restart(node dc.NodeID, gap time.Duration) {
	w.history.note(node.String(), "RESTART begins")
	ctx, old := dc.WithPrincipal(context.Background(), dc.System(node)), w.daemons[node]
	own, task := w.connectionsOf(node)
	preparing, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	old.own.PrepareRestart(preparing)
	err := old.service.PrepareRestart(preparing)
	old.own.PrepareUnmount()
	ofTask := task.suspend(ctx) // first, since no pages are dropped after the node's own mount is left
	saved := [2]json.RawMessage{own.suspend(ctx), ofTask}
	own.endDaemon()
	task.endDaemon()
	left, started := handover.New()
	defer started()
	err = errors.Join(err, old.own.Close(ctx), old.service.Stop(ctx), old.own.SaveLosses(left),
		old.service.Suspend(ctx, left))
	old.service.Close()
	if err = errors.Join(err, old.marks.Close(), old.table.Close()); err != nil {
		w.t.Errorf("the restart of %s: %v", node, err)
	}
	w.history.note(node.String(), "no daemon for %v", gap)
	time.Sleep(gap)
	w.cluster.Reconnect(node)
	w.startDaemon(node, left, saved)
}

// attach has a daemon serve the connection. left is nil for the first, and after a crash.
func (c *connection) attach(fs *datafs.FS, door *synth.Door, left *handover.State, saved json.RawMessage) {
	c.mu.Lock()
	inherited := c.fs != nil
	c.fs, c.door, c.ended, door.Waits = fs, door, make(chan struct{}), c.noteWait
	c.mu.Unlock()
	linux66 := fuse.InitIn{Major: 7, Minor: 39, Flags: fuse.CAP_INIT_EXT, Flags2: fuse.CAP_DIRECT_IO_ALLOW_MMAP >> 32}
	if c.dcache == nil {
		fs.Attach(&linux66, c.notify, inherited, false)
	} else {
		linux66.Flags2 |= fuse.CAP_HAS_EXPIRE_ONLY >> 32
		device := c.dcache.newDevice()
		fs.Attach(&linux66, device.notify, inherited, inherited && left == nil)
		fs.AttachDevice(&linux66, device)
	}
	if left != nil {
		fs.Resume(saved, left.Resuming())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused, c.parked = false, false
	c.resumed.Broadcast()
}

// suspend lets requests finish, and interrupts those that might never. It takes new ones only while the daemon waits
// for a call of its own.
func (c *connection) suspend(ctx context.Context) json.RawMessage {
	c.door.EndWaits()
	stuck := time.AfterFunc(time.Minute, func() {
		c.history.note(c.name, "THE RESTART HANGS")
		c.t.Errorf("%s: a request or a drop keeps the daemon from ending", c.name)
		c.endDaemon()
	})
	defer stuck.Stop()
	for !c.drained() {
		time.Sleep(2 * time.Millisecond)
	}
	saved, err := c.fs.Suspend(ctx)
	if err != nil {
		c.t.Errorf("suspend %s: %v", c.name, err)
	}
	return saved
}

func (c *connection) drained() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused, c.parked = !c.fs.CallsMount(), true
	c.resumed.Broadcast()
	for _, r := range c.pending {
		if r.waits && !chans.Closed(r.interrupt) {
			close(r.interrupt)
		}
	}
	return c.paused && len(c.pending) == 0
}

// serve sends a request when a daemon takes it, and again to the next daemon if a restart has interrupted it.
func (c *connection) serve(send func(interrupt <-chan struct{}) fuse.Status) fuse.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	for again := false; ; again = true {
		for c.paused || again && c.parked {
			c.resumed.Wait()
		}
		interrupt := make(chan struct{})
		c.pending[interrupt] = &pendingRequest{interrupt: interrupt}
		c.mu.Unlock()
		st := send(interrupt)
		c.mu.Lock()
		delete(c.pending, interrupt)
		if st != fuse.EINTR || !chans.Closed(interrupt) {
			return st
		}
	}
}

func (c *connection) kill(a *work.Attempt) {
	if a.Number == c.attempt.Load() {
		c.history.note(c.name, "THE TASK IS ENDED")
		c.killed.Store(true)
	}
}

// nextAttempt starts a task again whose processes have all ended. As a request does, it waits for a daemon.
func (c *connection) nextAttempt() {
	c.serve(func(<-chan struct{}) fuse.Status {
		if c.killed.Swap(false) {
			c.fs.SetAttempt(&work.Attempt{Job: 1, Number: c.attempt.Add(1)})
		}
		return fuse.OK
	})
}

func (c *connection) noteWait(_ *fuse.InHeader, interrupt <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.pending[interrupt]; r != nil {
		r.waits = true
	}
}

// endDaemon ends the daemon's waits for its own calls.
func (c *connection) endDaemon() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !chans.Closed(c.ended) {
		close(c.ended)
	}
}

func (c *connection) daemonEnd() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ended
}

func (c *connection) addFile(ino file.Ino) {
	k := &kernel{connection: c, ino: ino, name: c.name, pages: map[int64]*page{}}
	if name := c.names[ino]; name != "f" {
		k.name += "/" + name
	}
	k.changed, k.afterDrop = sync.NewCond(&k.mu), c.dropDelay[1]
	k.beforeDrop.Store(int64(c.dropDelay[0]))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.files[ino] = k
}

// file may give nil.
func (c *connection) file(ino file.Ino) *kernel {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.files[ino]
}

func (c *connection) notify(ino uint64, _, _ int64) fuse.Status {
	if k := c.file(file.Ino(ino)); k != nil {
		k.notify()
	}
	return fuse.OK
}
