package consensus

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"missingos/consensus/logstore"
	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/rate"
	"missingos/srv/dc/span"
)

// HostConfig says how the groups of a node live. Node, Dial and Fatal are required.
type HostConfig struct {
	Node dc.NodeID
	// Dial gives a connection to another node; see transport.Config.
	Dial transport.Dialer
	// Peer tells which node a request came from.
	Peer func(ctx context.Context) (dc.NodeID, bool)
	// Mapped tells whether the cluster map names n for group g. Such nodes may call a replica, besides those of the
	// group's configuration; see transport.Standing. It must not block. Nil accepts every node (tests).
	Mapped func(g dc.GroupID, n dc.NodeID) bool
	// Format012 lets an empty replica take a new incarnation. While it says dc.Unsupported, the replica is made with
	// incarnation zero, which nodes of earlier versions can address. Any other error of it fails the Open.
	Format012 dc.Gate
	// Fatal is told of failures after which the process must not go on (disk errors, undecodable entries). It must end the process;
	// in tests it may return.
	Fatal func(err error)
	// Space, if set, returns dc.NoSpace when nothing can be written. The replicas then take no proposal, entry or vote.
	// It is asked for every message, so it must be cheap.
	Space func() error
	// Reserve, if set, returns dc.NoSpace when the disk has reached its reserve, and how much of that may be used. The
	// replicas then lead, and take entries, only where too few others have space. It must be as cheap as Space.
	Reserve func() (usableBytes uint64, err error)
	// NearlyFull, if set, tells whether the disk is close to its reserve. Less of the log is then kept for other
	// replicas. It must be cheap.
	NearlyFull func() bool
	// MakeRoom, if set, may free space, and fails if too little is left. It is called before writes, so it must be
	// cheap.
	MakeRoom func() error
	// Now is the wall clock that entries are stamped by (see [Group.Clock]); default time.Now. Simulations have wrong ones.
	Now    func() time.Time
	Log    *slog.Logger
	Timing Timing
	// LogDir is the directory of the write-ahead log that all groups share. It is opened with the first group.
	LogDir string
	// OpenLog, if set, opens a group's log instead. Simulations bring their own.
	OpenLog func(cfg logstore.Config) (logstore.Store, error)
	// SnapshotRate is how many bytes a second the rows of snapshots may take that this node sends, of all groups together, and as many those that it
	// receives. Zero is 32 MiB; less than zero is no limit. Less than 1 MiB makes receivers give up.
	SnapshotRate int64
	// VerifyLeaderReads replaces the confirmation of reads by hashicorp/raft's VerifyLeader, which is wrong (see ReadBarrier). Simulations set it to
	// show that they would notice.
	VerifyLeaderReads bool
	// Spans, if set, records log syncs and applies.
	Spans *span.Recorder
}

// Timing holds the clocks of Raft; zero fields take the defaults.
type Timing struct {
	// A leader sends heartbeats every quarter of Heartbeat; default 3 s. A follower stands for election when one is
	// overdue by Election (default half of Heartbeat); see urgency.go.
	Heartbeat, Election time.Duration
	// A leader without a majority for Lease steps down; default Election and a quarter of Heartbeat.
	Lease  time.Duration
	Commit time.Duration // an idle leader tells the commit index so often; default 3 s
	Rest   time.Duration // a follower that a commit did not need gets its next entries so much later, together, and any follower applies them so; default 10 ms
	// Snapshots are looked at every SnapshotEvery (default 30 s) and taken after SnapshotEntries (default 8192); TrailingEntries
	// (default 8192) stay in the log for followers that lag.
	SnapshotEvery   time.Duration
	SnapshotEntries uint64
	TrailingEntries uint64
	// A log of more than twice TrailingBytes (default 256 MiB) is cut to that at the next look, however few its entries.
	TrailingBytes int64
	// A comparison gives up on a replica that has made no progress for CompareStall (default 30 min).
	CompareStall time.Duration
	// A state that a replica pulls is held for HoldLife (default 30 min) without progress, and at least for HoldLinger
	// (default 1 min) after the pull.
	HoldLife, HoldLinger time.Duration
	StallSilent          time.Duration // a write that takes so long costs leadership; default 2 s
	StallFatal           time.Duration // and so long with a processor ends the process; default 20 s
}

func (t Timing) withDefaults() Timing {
	set := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	set(&t.Heartbeat, 3*time.Second)
	set(&t.Election, t.Heartbeat/2)
	set(&t.Lease, t.pulse()+t.Election)
	set(&t.Commit, 3*time.Second)
	set(&t.Rest, 10*time.Millisecond)
	set(&t.SnapshotEvery, 30*time.Second)
	set(&t.CompareStall, 30*time.Minute)
	set(&t.HoldLife, 30*time.Minute)
	set(&t.HoldLinger, time.Minute)
	set(&t.StallSilent, 2*time.Second)
	set(&t.StallFatal, 20*time.Second)
	if t.SnapshotEntries == 0 {
		t.SnapshotEntries = 8192
	}
	if t.TrailingBytes == 0 {
		t.TrailingBytes = 256 * dc.MiB
	}
	if t.TrailingEntries == 0 {
		t.TrailingEntries = 8192
	}
	return t
}

// pulse is the time between two heartbeats, and gather how long one may wait for those of other groups.
func (t Timing) pulse() time.Duration  { return t.Heartbeat / 4 }
func (t Timing) gather() time.Duration { return t.Heartbeat / 20 }

// Host is all groups of a node over one transport.
type Host struct {
	cfg       HostConfig
	transport *transport.Transport
	began     time.Time
	resumed   time.Time     // when the watch last found that this process had been stopped; the watch only
	paused    time.Duration // for how long in all; the watch only
	closing   chan struct{} // closed by Close
	watching  sync.WaitGroup

	sending, receiving rate.Limiter // of snapshots
	kept               logSize      // see budget.go

	logMu sync.Mutex       // before mu
	wal   *logstore.Shared // nil until the first group is opened

	mu      sync.Mutex
	groups  map[dc.GroupID]*Group
	closed  bool
	watched bool // the watchdog runs: from the first group on
}

// NewHost makes a host without groups.
func NewHost(cfg HostConfig) *Host {
	cfg.Timing = cfg.Timing.withDefaults()
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Space == nil {
		cfg.Space = func() error { return nil }
	}
	if cfg.MakeRoom == nil {
		cfg.MakeRoom = func() error { return nil }
	}
	if cfg.NearlyFull == nil {
		cfg.NearlyFull = func() bool { return false }
	}
	if cfg.Reserve == nil {
		cfg.Reserve = func() (uint64, error) { return 0, nil }
	}
	if cfg.SnapshotRate == 0 {
		cfg.SnapshotRate = defaultSnapshotRate
	}
	return &Host{
		sending: rate.Limiter{PerSecond: cfg.SnapshotRate}, receiving: rate.Limiter{PerSecond: cfg.SnapshotRate},
		cfg: cfg, groups: map[dc.GroupID]*Group{}, began: time.Now(), closing: make(chan struct{}),
		transport: transport.New(transport.Config{
			Node: cfg.Node, Dial: cfg.Dial, Peer: cfg.Peer, Gather: cfg.Timing.gather(), Pulse: cfg.Timing.pulse(),
			Rest: cfg.Timing.Rest, Canvass: cfg.Timing.Election / 2, Space: cfg.space,
		}),
	}
}

// Register adds the Raft service to the node's server.
func (h *Host) Register(s transport.Registrar) { h.transport.Register(s) }

// Group finds an open group.
func (h *Host) Group(id dc.GroupID) (*Group, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	g, ok := h.groups[id]
	return g, ok
}

// Groups lists the open groups.
func (h *Host) Groups() []*Group {
	return h.groupsInto(nil)
}

// groupsInto appends the groups to all, in any order.
func (h *Host) groupsInto(all []*Group) []*Group {
	h.mu.Lock()
	defer h.mu.Unlock()
	all = slices.Grow(all, len(h.groups))
	for _, g := range h.groups {
		all = append(all, g)
	}
	return all
}

// Open starts this node's replica of a group. It blocks for recovery of the log, not for an election.
func (h *Host) Open(cfg GroupConfig) (*Group, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	g, err := openGroup(h, cfg)
	if err != nil {
		return nil, dc.Wrap(err, "open group", cfg.ID.String())
	}
	h.mu.Lock()
	_, double := h.groups[cfg.ID]
	if !double && !h.closed {
		h.groups[cfg.ID] = g
		if !h.watched {
			h.watched = true
			h.watching.Go(h.watch)
		}
		h.mu.Unlock()
		return g, nil
	}
	h.mu.Unlock()
	return nil, errors.Join(dc.Errorf(dc.Busy, "open group", cfg.ID.String(), "it is open already, or the host is closed"), g.close(context.Background(), false))
}

// log opens the shared log if it is not open yet.
func (h *Host) log() (*logstore.Shared, error) {
	h.logMu.Lock()
	defer h.logMu.Unlock()
	if h.wal != nil {
		return h.wal, nil
	}
	if h.cfg.LogDir == "" {
		return nil, dc.Errorf(dc.Invalid, "open log", "", "the host has no directory for its log")
	}
	fs, err := logstore.OpenFS(h.cfg.LogDir)
	if err != nil {
		return nil, err
	}
	h.wal, err = logstore.OpenShared(logstore.SharedConfig{
		FS: fs, Fatal: h.cfg.Fatal, MakeRoom: h.cfg.MakeRoom, Log: h.cfg.Log,
	})
	return h.wal, err
}

// openLog opens a group's part of the log.
func (h *Host) openLog(cfg logstore.Config) (logstore.Store, error) {
	if h.cfg.OpenLog != nil {
		return h.cfg.OpenLog(cfg)
	}
	wal, err := h.log()
	if err != nil {
		return nil, err
	}
	return wal.Adopt(cfg)
}

// Drop takes a closed group's entries and vote out of the log, for ever. Its directory is the caller's to remove.
func (h *Host) Drop(id dc.GroupID) error {
	wal, err := h.log()
	if err != nil {
		return dc.Wrap(err, "drop group", id.String())
	}
	return dc.Wrap(wal.Drop(id), "drop group", id.String())
}

func (h *Host) closeLog() error {
	h.logMu.Lock()
	defer h.logMu.Unlock()
	if h.wal == nil {
		return nil
	}
	return h.wal.Close()
}

// forget drops a closed group.
func (h *Host) forget(id dc.GroupID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.groups, id)
}

// Close hands over leadership of all groups and stops them. It returns when their goroutines are gone, or, with ctx ended, as soon as
// hand-overs are given up.
func (h *Host) Close(ctx context.Context) error {
	h.mu.Lock()
	if !h.closed {
		h.closed = true
		close(h.closing)
	}
	h.mu.Unlock()
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex
		errs error
	)
	for _, g := range h.Groups() {
		wg.Go(func() {
			err := g.Close(ctx)
			mu.Lock()
			defer mu.Unlock()
			errs = errors.Join(errs, err)
		})
	}
	wg.Wait()
	h.watching.Wait()
	h.transport.Close()
	return errors.Join(errs, h.closeLog())
}
