package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/node/internal/survivor"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
)

// Stopped is the directory of a node that does not run, opened for `dcd recover`. No daemon can start on it until it
// is closed.
type Stopped struct {
	*survivor.Survivor
	id   *pki.Identity
	dir  string
	host *consensus.Host
	lock *dirLock
}

// OpenStopped opens a node's directory. machine gives the state machine of a kind of group, or nil.
func OpenStopped(dir string, machine func(kind string) storage.Machine) (_ *Stopped, err error) {
	id, err := pki.LoadIdentity(dir)
	if err != nil {
		return nil, err
	}
	if id.Certificate().Worker {
		return nil, dc.Errorf(dc.Invalid, "recover", dir,
			"this node is a worker and has no replicas: use a full member")
	}
	if fi, err := os.Stat(filepath.Join(dir, "lock")); err == nil {
		if owner := fi.Sys().(*syscall.Stat_t).Uid; int(owner) != os.Geteuid() { // the daemon could not open new files
			return nil, dc.Errorf(dc.Denied, "recover", dir, "run this as uid %d, which owns the directory", owner)
		}
	}
	lock, err := lockDir(dir)
	if errors.Is(err, dc.Busy) {
		return nil, dc.Errorf(dc.Busy, "", "", "%w: stop it first", err)
	} else if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = lock.Close()
		}
	}()
	quiet := slog.New(slog.DiscardHandler)
	history, err := openHistory(dir, quiet)
	if err != nil {
		return nil, err
	}
	known, err := loadMap(dir)
	if err != nil {
		return nil, err
	}
	d := newDirectory(id.Node, dir, known, quiet)
	if err := d.loadRecovery(); err != nil {
		return nil, err
	}
	// During a rotation, the other survivors may have certificates of another authority.
	id.SetRoster(pki.Roster{KeyHash: d.keyHash, Worker: d.isWorker, Now: time.Now, Outdated: func(pki.Terms) {}})
	host := consensus.NewHost(consensus.HostConfig{
		Node: id.Node, LogDir: filepath.Join(dir, logDir),
		Fatal: func(error) {}, // the call that met the failure returns it too
	})
	r := &replicas{self: id.Node, dir: filepath.Join(dir, groupsDir), host: host, log: quiet}
	return &Stopped{surviving{r, d, history}.survivor(id, machine), id, dir, host, lock}, nil
}

// Identity is the node's.
func (s *Stopped) Identity() *pki.Identity { return s.id }

// Dir is the node's directory.
func (s *Stopped) Dir() string { return s.dir }

// SaveMap replaces the map with which the node starts.
func (s *Stopped) SaveMap(m *dcpb.MetaMap) error { return saveMap(s.dir, m) }

// Close releases the directory.
func (s *Stopped) Close() error {
	s.Survivor.Close()
	return errors.Join(s.host.Close(context.Background()), s.lock.Close())
}

// serveRecovery answers `dcd recover` on another node.
func (n *Node) serveRecovery() {
	s := surviving{n.replicas, n.directory, n.history}.survivor(n.id, func(name string) storage.Machine {
		if kind, ok := n.replicas.kinds[name]; ok {
			return kind.Machine()
		}
		return nil
	})
	n.closes(closeReplicas, "recovery", func(context.Context) error { s.Close(); return nil })
	survivor.Serve(n.server, s, n.reopenReplica)
}

// surviving is the [survivor.Node] of a running or a stopped node.
type surviving struct {
	replicas  *replicas
	directory *directory
	history   *history
}

func (n surviving) survivor(id *pki.Identity, machine func(kind string) storage.Machine) *survivor.Survivor {
	r := n.replicas
	return survivor.New(n, survivor.Config{
		Identity: id, Dir: n.directory.dir, BootID: r.bootID, Host: r.host, Log: r.log,
		Machine: machine, Damaged: damage,
	})
}

func (n surviving) Lock()                                 { n.replicas.change.Lock() }
func (n surviving) Unlock()                               { n.replicas.change.Unlock() }
func (n surviving) Stored() ([]dc.GroupID, error)         { return n.replicas.stored() }
func (n surviving) Aside(g dc.GroupID) (string, error)    { return n.replicas.aside(g) }
func (n surviving) SaveRecord(r *recoverypb.Record) error { return n.directory.saveRecovery(r) }

func (n surviving) Known() (_ *dcpb.MetaMap, _ *recoverypb.Record, suspended bool) {
	return n.directory.snapshot(), n.directory.recovery.Load(), len(n.history.durable.Load().Suspended) > 0
}

func (n surviving) Replica(g dc.GroupID) survivor.Replica {
	r := survivor.Replica{Dir: n.replicas.path(g)}
	if m, open := n.replicas.member(g); open {
		r.Group, r.Shard, r.View = m.group, m.shard, m.Local
	}
	return r
}

func (n surviving) CloseReplica(ctx context.Context, g dc.GroupID) error {
	r := n.replicas
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return dc.Errorf(dc.Unavailable, "", "", "node %s is shutting down", r.self)
	}
	m, open := r.open[g]
	delete(r.open, g)
	r.mu.Unlock()
	if open {
		abrupt, cancel := context.WithCancel(ctx)
		cancel() // it has no leadership to hand over
		if err := m.close(abrupt); err != nil {
			r.log.Warn("replica closed with an error", "group", g.String(), "err", err)
		}
	}
	return nil
}
