package service

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/tree"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

const (
	// pauseLimit is the longest that a cut holds back writes. A leader then ends its pause by itself.
	pauseLimit = 500 * time.Millisecond
	// markWait is how long a leader has to commit its marker, and holdWait how long a follower has to apply it.
	markWait = 10 * time.Second
	holdWait = 3 * time.Second
)

// A Store is a node's block store.
type Store interface {
	NewID() file.BlockID
	Size(file.BlockID) (bytes int, here bool)
}

// MemberConfig is what a Member needs of its node. Flush may be nil, and so may RunWriter with ReadBlock.
type MemberConfig struct {
	Dir      string // is made when it is first needed
	Replicas tree.Replicas
	Store    Store
	Disk     func() tree.Disk
	// Delete deletes those of the blocks that the node should not have, and asks [Member.Retain] about each.
	Delete func(context.Context, []file.BlockID) error
	// Flush commits the node's changes to files with write-back.
	Flush func(context.Context) error
	Log   *slog.Logger
	// RunWriter runs `dcctl backup write-packs` with the input that feed writes, and returns its output.
	RunWriter func(ctx context.Context, feed func(context.Context, io.Writer) error) ([]byte, error)
	// ReadBlock is [Coordinator.ReadBlock].
	ReadBlock func(context.Context, *cutpb.ReadBlockRequest) (*cutpb.ReadBlockReply, error)
}

// A Member is one node's part in all cuts. Only daemons and root may call its service.
type Member struct {
	cutpb.UnimplementedMemberServer
	cfg     MemberConfig
	changed chan struct{} // wakes Run
	writing chan struct{} // has an element for each process that writes packs
	last    recordFile

	mu        sync.Mutex
	leases    map[uint64]*lease
	retained  map[file.BlockID]struct{}
	deleteDue bool // a lease has ended since the retained blocks were last deleted
}

// NewMember makes a node's Member. If the daemon's previous run ended during a backup, it begins by retaining all
// blocks for the time of a lease, in which the coordinator renews its own.
func NewMember(cfg MemberConfig) *Member {
	m := &Member{cfg: cfg, changed: make(chan struct{}, 1), leases: map[uint64]*lease{}}
	m.writing = make(chan struct{}, maxPackWriters)
	m.last.load(cfg.Dir, cfg.Log)
	if _, err := os.Stat(filepath.Join(cfg.Dir, runningFile)); err == nil {
		m.leases[restartLease] = &lease{expires: time.Now().Add(leaseTime)}
	}
	return m
}

// Register adds the service to the server that other nodes call.
func (m *Member) Register(r grpc.ServiceRegistrar) { cutpb.RegisterMemberServer(r, m) }

// Metrics returns the node's metrics of backups.
func (m *Member) Metrics() []prometheus.Collector {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	locked := func(count func() int) func() float64 {
		return func() float64 {
			m.mu.Lock()
			defer m.mu.Unlock()
			return float64(count())
		}
	}
	return []prometheus.Collector{
		gauge("dc_backup_last_timestamp_seconds", "Time of the last successful backup that this node knows of, or 0.",
			func() float64 { return float64(m.last.get().GetTimeMs()) / 1000 }),
		gauge("dc_backup_cuts", "Running backups for which this node keeps rows and blocks.",
			locked(func() int { return len(m.leases) })),
		gauge("dc_backup_retained_blocks", "Blocks that this node will delete when the running backups end.",
			locked(func() int { return len(m.retained) })),
	}
}

func authorize(h *dcpb.Header) error {
	_, err := rpc.Authorize(h, dc.VerbAdmin, "")
	return err
}

// withLease runs fn on the lease of a cut, under mu.
func (m *Member) withLease(cut uint64, fn func(*lease) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	l, err := m.findLocked(cut)
	if err != nil {
		return err
	}
	return fn(l)
}

func (m *Member) local(g dc.GroupID) (replica.Cuttable, bool) {
	r, here := m.cfg.Replicas.Local(g)
	c, ok := r.(replica.Cuttable)
	return c, here && ok
}

// Open implements cutpb.MemberServer. It drops what an earlier attempt has left.
func (m *Member) Open(ctx context.Context, req *cutpb.CutRequest) (*cutpb.OpenReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	if m.cfg.Flush != nil {
		if err := m.cfg.Flush(ctx); err != nil {
			return nil, err
		}
	}
	reply := &cutpb.OpenReply{}
	var leads []dc.GroupID
	for _, st := range m.cfg.Replicas.Status() {
		if st.Leading {
			leads, reply.Leads = append(leads, st.Group), append(reply.Leads, uint64(st.Group))
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	l, err := m.extendLocked(req.Cut)
	if err != nil {
		return nil, err
	}
	if req.Attempt > l.attempt {
		l.reset()
		l.attempt, l.leads = req.Attempt, leads
	}
	return reply, nil
}

// withAttempt is withLease for the calls of one attempt, which must do nothing if they arrive late.
func (m *Member) withAttempt(cut uint64, attempt uint32, fn func(*lease) error) error {
	return m.withLease(cut, func(l *lease) error {
		if l.attempt != attempt {
			return dc.Errorf(dc.Stale, "backup", "", "attempt %d to make the cut is over", attempt)
		}
		return fn(l)
	})
}

// Pause implements cutpb.MemberServer.
func (m *Member) Pause(ctx context.Context, req *cutpb.CutRequest) (*cutpb.Empty, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	var leads []dc.GroupID
	if err := m.withAttempt(req.Cut, req.Attempt, func(l *lease) error { leads = l.leads; return nil }); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, pauseLimit)
	defer cancel()
	pauses := map[dc.GroupID]replica.Pause{}
	for _, g := range leads {
		if r, ok := m.local(g); ok {
			if p, err := r.Pause(ctx, pauseLimit); err == nil { // else the coordinator misses the group's marker
				pauses[g] = p
			}
		}
	}
	err := m.withAttempt(req.Cut, req.Attempt, func(l *lease) error { l.pauses, pauses = pauses, l.pauses; return nil })
	for _, p := range pauses {
		p.Resume()
	}
	return &cutpb.Empty{}, err
}

// Resume implements cutpb.MemberServer.
func (m *Member) Resume(ctx context.Context, req *cutpb.ResumeRequest) (*cutpb.ResumeReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	var pauses map[dc.GroupID]replica.Pause
	err := m.withAttempt(req.Cut, req.Attempt, func(l *lease) error {
		if req.Abandon {
			l.reset()
		}
		pauses, l.pauses = l.pauses, nil
		return nil
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, markWait)
	defer cancel()
	reply := &cutpb.ResumeReply{Failed: map[uint64]string{}}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for g, p := range pauses {
		wg.Go(func() {
			held, err := p.Mark(ctx)
			if err == nil {
				err = m.keep(req.Cut, req.Attempt, g, held)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				reply.Failed[uint64(g)] = err.Error()
				return
			}
			reply.Marked = append(reply.Marked, &cutpb.Group{
				Id: uint64(g), Index: uint64(held.Index), Term: uint64(held.Term), ClockMs: held.Clock,
				SizeBytes: held.SizeBytes(),
			})
		})
	}
	wg.Wait()
	isMeta := func(g *cutpb.Group) bool { return dc.GroupID(g.Id) == dc.MetaGroup }
	if i := slices.IndexFunc(reply.Marked, isMeta); i >= 0 {
		err = m.describeCluster(req.Cut, dc.Index(reply.Marked[i].Index), reply)
	}
	return reply, err
}

// keep gives a held state to a lease, or releases it.
func (m *Member) keep(cut uint64, attempt uint32, g dc.GroupID, held *storage.Held) error {
	r, ok := m.local(g)
	err := m.withAttempt(cut, attempt, func(l *lease) error {
		if !ok {
			return dc.Errorf(dc.Stale, "backup", g.String(), "the replica has been closed")
		}
		l.release(g)
		l.held[g] = &heldGroup{held, r}
		return nil
	})
	if err != nil {
		held.Release()
	}
	return err
}

// describeCluster adds to reply what the coordinator needs from the cut of meta.
func (m *Member) describeCluster(cut uint64, at dc.Index, reply *cutpb.ResumeReply) error {
	return m.read(cut, dc.MetaGroup, at, func(h *storage.Held) error {
		return h.View(func(rd storage.Reader) error {
			for g := range meta.Groups(rd) {
				reply.Listed = append(reply.Listed, &cutpb.Group{Id: g.Id, Name: g.Name, Kind: g.Kind})
			}
			reply.Secret, reply.SecretKeys = meta.BackupSecret(rd), meta.BackupSecretKeys(rd)
			return nil
		})
	})
}

// Hold implements cutpb.MemberServer. A replica that is behind, or has a checkpoint past the marker, is left out.
func (m *Member) Hold(ctx context.Context, req *cutpb.HoldRequest) (*cutpb.HoldReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, holdWait)
	defer cancel()
	reply := &cutpb.HoldReply{NextBlock: m.cfg.Store.NewID().Bytes()}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, group := range req.Groups {
		g, at := dc.GroupID(group.Id), dc.Index(group.Index)
		r, ok := m.local(g)
		if !ok || at == 0 {
			continue
		}
		wg.Go(func() {
			if _, err := m.heldAt(req.Cut, g, at); err != nil { // the leader has it already
				held, err := r.Hold(ctx, at)
				if err != nil || m.keep(req.Cut, req.Attempt, g, held) != nil {
					return
				}
			}
			mu.Lock()
			defer mu.Unlock()
			reply.Held = append(reply.Held, group.Id)
		})
	}
	wg.Wait()
	return reply, nil
}

// Renew implements cutpb.MemberServer. A node that has joined or restarted since the cut gets its lease here.
func (m *Member) Renew(_ context.Context, req *cutpb.RenewRequest) (*cutpb.RenewReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	next := map[writer]uint64{}
	for _, raw := range req.NextBlocks {
		id, err := file.ParseBlockID(raw)
		if err != nil {
			return nil, err
		}
		next[writer{id.Node, id.Boot}] = id.Seq
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	l, err := m.extendLocked(req.Cut)
	if err != nil {
		return nil, err
	}
	for _, g := range req.Release {
		l.release(dc.GroupID(g))
	}
	if len(next) > 0 {
		l.next = next
	}
	return &cutpb.RenewReply{LacksNextBlocks: l.next == nil}, nil
}

// Close implements cutpb.MemberServer.
func (m *Member) Close(_ context.Context, req *cutpb.CutRequest) (*cutpb.Empty, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endLocked(req.Cut)
	return &cutpb.Empty{}, nil
}
