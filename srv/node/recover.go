package node

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
	"missingos/srv/rpc"
	"missingos/storage"
)

// Stopped is the directory of a node that does not run, opened for `dcd recover`. No daemon can start on it until it
// is closed.
type Stopped struct {
	*survivor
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
	return &Stopped{&survivor{id: id, replicas: r, directory: d, history: history, machine: machine}, lock}, nil
}

// Identity is the node's.
func (s *Stopped) Identity() *pki.Identity { return s.id }

// Dir is the node's directory.
func (s *Stopped) Dir() string { return s.directory.dir }

// SaveMap replaces the map with which the node starts.
func (s *Stopped) SaveMap(m *dcpb.MetaMap) error { return saveMap(s.directory.dir, m) }

// Close releases the directory.
func (s *Stopped) Close() error {
	s.dropPreviews()
	return errors.Join(s.replicas.host.Close(context.Background()), s.lock.Close())
}

// recoveryServer answers `dcd recover` on another node.
type recoveryServer struct {
	recoverypb.UnimplementedRecoveryServer
	n *Node
	s *survivor
}

func (n *Node) serveRecovery() {
	s := &survivor{id: n.id, replicas: n.replicas, directory: n.directory, history: n.history}
	s.machine = func(name string) storage.Machine {
		if kind, ok := n.replicas.kinds[name]; ok {
			return kind.Machine()
		}
		return nil
	}
	n.closes(closeReplicas, "recovery", func(context.Context) error { s.dropPreviews(); return nil })
	recoverypb.RegisterRecoveryServer(n.server, recoveryServer{n: n, s: s})
}

func authorizeRecovery(h *dcpb.Header) error {
	_, err := rpc.Authorize(h, dc.VerbAdmin, "")
	return dc.Wrap(err, "recover", "")
}

func (r recoveryServer) Survey(ctx context.Context, req *recoverypb.SurveyRequest) (*recoverypb.SurveyReply, error) {
	if err := authorizeRecovery(req.Header); err != nil {
		return nil, err
	}
	return r.s.Survey(ctx)
}

func (r recoveryServer) Read(ctx context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
	if err := authorizeRecovery(req.Header); err != nil {
		return nil, err
	}
	return r.s.Read(ctx, req)
}

func (r recoveryServer) ShutOut(ctx context.Context, req *recoverypb.ShutOutRequest) (*recoverypb.ShutOutReply, error) {
	if err := authorizeRecovery(req.Header); err != nil {
		return nil, err
	}
	return &recoverypb.ShutOutReply{}, r.s.ShutOut(ctx, req.Record)
}

func (r recoveryServer) Force(stream grpc.ClientStreamingServer[recoverypb.ForceRequest, recoverypb.ForceReply]) error {
	req, err := stream.Recv()
	if err == nil {
		err = authorizeRecovery(req.Header)
	}
	if err != nil {
		return err
	}
	for {
		more, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		req.Changes = append(req.Changes, more.Changes...)
	}
	err = r.s.Force(stream.Context(), req)
	if err := errors.Join(err, r.n.reopenReplica(dc.GroupID(req.Group))); err != nil {
		return err
	}
	return stream.SendAndClose(&recoverypb.ForceReply{})
}
