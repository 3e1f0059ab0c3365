package longlink

import (
	"log/slog"
	"os"
	"sync"
	"time"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/fs/internal/caller"
	"missingos/fs/internal/notifier"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// restartAfter is the least time between two starts of a notifier.
const restartAfter = 2 * time.Second

// Config is what a Node needs.
type Config struct {
	Path string   // of the table
	Shim []string // the command of dc-shim
	// Enabled tells whether long promises may be made. Those of earlier daemons are withdrawn in any case.
	Enabled func() bool
	LeaseOf func(file.Ino) file.Lease
	// Policy returns the generation of the policy and of the node's logins.
	Policy func() uint64
	Log    *slog.Logger
}

// A Node has what all connections share: the table and the notifier.
type Node struct {
	cfg   Config
	table *table
	able  bool // this daemon can find out all that it must know of callers

	mu       sync.Mutex
	left     map[uint64][]kernelcache.Record // by earlier daemons, for connections that have not been attached
	forget   *time.Timer                     // of those
	notifier *notifier.Process
	started  time.Time
	closed   bool
}

// Open reads what earlier daemons have left. The caller must close the result.
func Open(cfg Config) (*Node, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return nil, dc.Wrap(err, "read the boot id", "")
	}
	n := &Node{cfg: cfg}
	if n.table, n.left, err = openTable(cfg.Path, string(boot)); err != nil {
		return nil, dc.Wrap(err, "read the table of long entries", cfg.Path)
	}
	_, timed := caller.RunTime(uint32(os.Getpid()))
	n.able = timed && caller.SeesCalls() && caller.SeesStacks() && len(cfg.Shim) > 0
	n.forget = time.AfterFunc(2*kernelcache.LongFor, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		for connection := range n.left {
			n.releaseLeftLocked(connection)
		}
	})
	return n, nil
}

func (n *Node) releaseLeftLocked(connection uint64) {
	for _, r := range n.left[connection] {
		n.table.release(r.Slot)
	}
	delete(n.left, connection)
}

// Link makes the link of a connection. key stays the same for as long as that lasts, also under later daemons. If
// earlier ones have served it, their records are returned.
func (n *Node) Link(key uint64, device Device, inherited bool) (_ *Link, left []kernelcache.Record) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if inherited {
		left = n.left[key]
		delete(n.left, key)
	}
	n.releaseLeftLocked(key)
	return &Link{node: n, key: key, device: device, runs: map[uint32]run{}}, left
}

// running returns the notifier if it is ready, and starts one if there is none.
func (n *Node) running() *notifier.Process {
	n.mu.Lock()
	defer n.mu.Unlock()
	if p := n.notifier; p != nil && p.Ready() {
		return p
	} else if p != nil && !p.Ended() || n.closed || len(n.cfg.Shim) == 0 || time.Since(n.started) < restartAfter {
		return nil
	} else if p != nil {
		n.cfg.Log.Warn("the notifier of the mount has ended, and is started again")
	}
	var err error
	n.started = time.Now()
	if n.notifier, err = notifier.Start(n.cfg.Shim); err != nil {
		n.cfg.Log.Warn("cannot start the notifier of the mount, so the kernel keeps files only briefly", "err", err)
	}
	return nil
}

// starting tells whether a notifier is about to be ready.
func (n *Node) starting() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.notifier != nil && !n.notifier.Ended() && time.Since(n.started) < time.Second
}

// Close follows the end of all links.
func (n *Node) Close() error {
	n.forget.Stop()
	n.mu.Lock()
	p := n.notifier
	n.closed = true
	n.mu.Unlock()
	if p != nil {
		p.Stop()
	}
	return dc.Wrap(n.table.close(), "close the table of long entries", n.cfg.Path)
}
