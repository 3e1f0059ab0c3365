package service

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/internal/auditheld"
	"missingos/srv/internal/auditheld/heldpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/logs/syslog"
	"missingos/srv/segment"
	"missingos/srv/tree"
)

const (
	// dirName is the store's directory in that of the node.
	dirName = "syslog"

	maintainEvery = time.Minute
	// A segment is sealed, and so copied, when its first line has reached sealAge. If all its lines are the daemon's
	// it waits for quietSealAge: an idle cluster should write nothing, and copying may itself make the daemon log.
	sealAge      = 10 * time.Minute
	quietSealAge = 24 * time.Hour

	// MaxReaders bounds the open files and running queries of one user on one node.
	MaxReaders = 64
)

// Config is what a Service needs beside the node's Env.
type Config struct {
	Data   segment.Files // /dc/data
	Daemon *Daemon
	Syslog string // HOST:PORT to listen on; "": none
}

// Service is safe for concurrent use.
type Service struct {
	env     *tree.Env
	uid     uint32 // the daemon's, who owns its lines and those of syslog senders
	store   *store.Store
	archive *segment.Archive
	copier  *segment.Copier
	syslog  *syslog.Server // or nil

	storeWork string // what a write is called in an alert; made once, because writes are frequent

	taskLine func(who dc.Principal, line []byte) // may be nil

	audit   *Service           // nil in the audit itself
	events  chan event         // of the audit, on their way to its store
	flushes chan chan struct{} // each is closed when the events before it are stored
	acted   chan struct{}      // woken when an event that is no refusal is stored
	acts    atomic.Uint64      // counts those
	holding *auditheld.Store   // the copies of other nodes' audits

	settings settings
	limiter  limiter
	losses   losses
	former   formerCache

	received, dropped atomic.Uint64
	problem           atomic.Pointer[error] // of the last write to the store

	stopping chan struct{}   // closed by Close
	held     context.Context // ends with Release
	release  context.CancelFunc
	workers  sync.WaitGroup

	mu         sync.Mutex
	readers    map[uint32]int // by uid
	oldest     int64          // the first key that is not sealed
	oldestSeen time.Time      // when that was first seen, by the monotonic clock
	sealing    *sealing       // or nil
}

var _ logs.Searcher = (*Service)(nil)

// New opens the store and the syslog ports, and begins to store the daemon's lines. It fails only for the ports.
func New(env *tree.Env, cfg Config) (_ *Service, err error) {
	s := newService(env, "log", cfg.Data)
	if cfg.Syslog != "" {
		if s.syslog, err = syslog.Listen(cfg.Syslog); err != nil {
			return nil, fmt.Errorf("--syslog %s: %w", cfg.Syslog, err)
		}
	}
	s.audit = s.newAudit(cfg.Data)
	s.open(filepath.Join(env.Dir, dirName))
	s.workers.Go(func() { s.collectDaemon(cfg.Daemon) })
	return s, nil
}

func newService(env *tree.Env, kind string, data segment.Files) *Service {
	s := &Service{
		env: env, uid: uint32(os.Geteuid()), archive: &segment.Archive{Files: data, Kind: kind, Self: env.Node},
		stopping: make(chan struct{}), readers: map[uint32]int{}, storeWork: "store the lines of its " + kind,
	}
	s.held, s.release = context.WithCancel(context.Background())
	return s
}

func (s *Service) open(dir string) {
	env := s.env
	s.settings.load(dir)
	s.losses.woken = make(chan struct{}, 1)
	s.copier = segment.NewCopier(segment.Config{
		Archive: s.archive, Node: env.Name, Dir: dir, Retention: s.copyRetention, Sweeps: s.sweeps, Log: env.Log,
		Now:    func() time.Time { return s.store.Now() },
		Sealed: func() []segment.File { return s.store.Sealed() },
	})
	s.store = store.Open(store.Config{
		Dir: dir, Now: env.Now, Agreed: env.ClockAgreed, Retention: s.retention, Sealed: s.copier.Wake,
		Space:   func(bytes uint64) error { return env.Disk().Check(bytes) },
		Removed: func(err error) { s.reportStore("remove the old files of its "+s.archive.Kind, err) },
	})
	s.workers.Go(s.reportLosses)
}

// Register adds the service that other nodes call.
func (s *Service) Register(r grpc.ServiceRegistrar) {
	dcpb.RegisterLogServer(r, handler{s: s})
	heldpb.RegisterHolderServer(r, holder{s: s.audit})
}

// Loops are the service's background work.
func (s *Service) Loops() []tree.Loop {
	loops := []tree.Loop{
		s.maintain, s.gossip, s.keepStored, s.copier.Run, s.audit.maintain, s.audit.copier.Run, s.audit.copyTails,
		s.audit.flushHeld,
	}
	if s.syslog != nil {
		loops = append(loops, func(ctx context.Context) { s.syslog.Serve(ctx, sink{s}, s.uid) })
	}
	return loops
}

// Close stops listening, and ends the requests that wait for lines.
func (s *Service) Close(context.Context) error {
	close(s.stopping)
	close(s.audit.stopping)
	if s.syslog != nil {
		s.syslog.Close()
	}
	return nil
}

// Release stores the daemon's last lines and closes the store.
func (s *Service) Release() error {
	for _, s := range []*Service{s.audit, s} {
		s.release()
		s.workers.Wait()
		s.flushLosses()
		s.store.Close()
	}
	return nil
}

// Owner is the user of the daemon, who may change settings as root may.
func (s *Service) Owner() uint32 { return s.uid }

// Now is the cluster's time.
func (s *Service) Now() time.Time { return s.env.Now() }

// Seal seals this node's lines and returns when they have been copied to /dc/data.
func (s *Service) Seal(ctx context.Context) error {
	if err := s.authorizeAdmin(ctx); err != nil {
		return err
	}
	if err := s.store.Seal(); err != nil {
		return err
	}
	return s.copier.Sync(ctx)
}

func (s *Service) authorizeAdmin(ctx context.Context) error {
	who, _ := dc.PrincipalOf(ctx)
	if who.UID == s.uid && s.uid != 0 {
		return s.env.Authorize(who, dc.VerbWrite, "log/.dc/ctl")
	}
	return s.env.Authorize(who, dc.VerbAdmin, "log/.dc/ctl")
}

func (s *Service) maintain(ctx context.Context) {
	for retry.Sleep(ctx, maintainEvery) {
		s.applyRetention()
	}
}

func (s *Service) applyRetention() {
	u, age := s.store.Unsealed(), quietSealAge
	if u.Others {
		age = sealAge
	}
	if keep := s.retention().Age; keep > 0 {
		age = min(age, keep) // only sealed segments are deleted
	}
	if u.First != 0 && s.ageOf(u.First) >= age {
		err := s.store.Seal()
		s.noteProblem(err)
		s.reportStore("seal the files of its "+s.archive.Kind, err)
	}
	s.store.Expire()
}

// ageOf tells how old the first unsealed line is at least, even if its key is ahead of the time.
func (s *Service) ageOf(first int64) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.oldest != first {
		s.oldest, s.oldestSeen = first, time.Now()
	}
	return max(s.store.Now().Sub(time.Unix(0, first)), time.Since(s.oldestSeen))
}

// sweeps picks one node to remove the old copies of nodes that are gone.
func (s *Service) sweeps() bool {
	for _, m := range s.env.Directory.Members() {
		if !m.Down && !m.Worker {
			return m.ID == s.env.Node
		}
	}
	return false
}

// write stores a batch without regard to the rate limit.
func (s *Service) write(b *store.Batch) error {
	err := s.store.Append(b)
	s.reportStore(s.storeWork, err)
	if s.noteProblem(err); err == nil {
		s.received.Add(uint64(b.Lines()))
	}
	return err
}

// reportStore records the outcome of a write to the node's directory. A full disk has an alert of its own.
func (s *Service) reportStore(what string, err error) {
	if errors.Is(err, dc.NoSpace) {
		err = nil
	}
	unattended.LocalState.Report(s.held, s.env.Log, what, err)
}

// noteProblem keeps an error for the status file. Logging it would produce one more line that cannot be stored.
func (s *Service) noteProblem(err error) {
	if err != nil {
		s.problem.Store(&err)
	} else {
		s.problem.Store(nil)
	}
}

// admitReader counts a reader until done is called.
func (s *Service) admitReader(uid uint32) (done func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readers[uid] >= MaxReaders {
		return nil, dc.Errorf(dc.Busy, "", "", "uid %d already has %d readers of the log on this node (MaxReaders)",
			uid, MaxReaders)
	}
	s.readers[uid]++
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.readers[uid]--; s.readers[uid] == 0 {
			delete(s.readers, uid)
		}
	}), nil
}
