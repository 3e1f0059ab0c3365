package data

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	recallPoll = 500 * time.Millisecond // how long KeepDelegation waits
	// A recalled node gets at least recallLeast to answer, since the leader itself may have been paused. Its delegation
	// is renewed for at most recallMost.
	recallLeast, recallMost = time.Second, 30 * time.Second
	// workerRecallMost is recallMost for a worker. With the wait for its silence, a call still has time to succeed.
	workerRecallMost = 4 * time.Second
	// workerReserveBytes is how much the batches of a worker's delegation may take of a disk's reserve.
	workerReserveBytes = 4 * dc.MiB
	// abandonedAfter is when a silent node's delegation is revoked although nobody wants it.
	abandonedAfter = 10 * time.Minute
	// An inode that caused a recall is not delegated for sharedLeast, and twice as long each time, up to sharedMost.
	sharedLeast, sharedMost = 250 * time.Millisecond, 8 * time.Second
	maxShared               = 65_536
)

// holders is what a leader knows of delegations besides their row.
type holders struct {
	mu     sync.Mutex
	loaded bool
	byID   map[uint64]*holder
	shared map[file.Ino]sharedInode
	barred map[dc.NodeID]int // see bar
}

type holder struct {
	heard    time.Time // an earlier leader may have renewed it until this one first thought of it
	recalled time.Time
	recall   chan struct{} // closed when it is recalled
	asked    time.Time     // when that was
	revoked  bool

	reserveBytes int // see useReserve
}

type sharedInode struct {
	until time.Time
	pause time.Duration
}

func (hs *holders) holderLocked(id uint64) *holder {
	if hs.byID == nil {
		hs.byID, hs.shared = map[uint64]*holder{}, map[file.Ino]sharedInode{}
	}
	if hs.byID[id] == nil {
		hs.byID[id] = &holder{heard: time.Now(), recall: make(chan struct{})}
	}
	return hs.byID[id]
}

// renew keeps a delegation from being revoked for file.DelegationTTL. The channel is closed when it is recalled.
func (hs *holders) renew(id uint64, worker bool) (recall <-chan struct{}, err error) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h := hs.holderLocked(id)
	if h.revoked || !h.recalled.IsZero() && time.Since(h.recalled) > recallMost ||
		worker && !h.asked.IsZero() && time.Since(h.asked) > workerRecallMost {
		return nil, data.DelegationEnded()
	}
	h.heard = time.Now()
	return h.recall, nil
}

// want recalls a delegation for the sake of ino, and tells whether its node's time is up.
func (hs *holders) want(id uint64, ino file.Ino) (revoked bool) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h, now := hs.holderLocked(id), time.Now()
	if h.recalled.IsZero() {
		h.recalled = now
		h.ask()
	}
	if was, known := hs.shared[ino]; known || len(hs.shared) < maxShared {
		if now.After(was.until) {
			was.pause = retry.Backoff{First: sharedLeast, Max: sharedMost}.After(was.pause)
		}
		hs.shared[ino] = sharedInode{now.Add(was.pause), was.pause}
	}
	h.revoked = h.revoked || now.Sub(h.heard) > file.DelegationTTL && now.Sub(h.recalled) > recallLeast
	return h.revoked
}

// useReserve recalls a worker's delegation on a full disk, and tells whether it may still commit so many bytes.
func (hs *holders) useReserve(id uint64, sizeBytes int) bool {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h := hs.holderLocked(id)
	h.ask()
	h.reserveBytes += sizeBytes
	return h.reserveBytes <= workerReserveBytes
}

// sharedFor tells for how long ino is not to be delegated.
func (hs *holders) sharedFor(ino file.Ino) time.Duration {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return max(0, time.Until(hs.shared[ino].until))
}

// bar lets a node get no inodes until lift is called.
func (hs *holders) bar(node dc.NodeID) (lift func()) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if hs.barred == nil {
		hs.barred = map[dc.NodeID]int{}
	}
	hs.barred[node]++
	return func() {
		hs.mu.Lock()
		defer hs.mu.Unlock()
		hs.barred[node]--
		if hs.barred[node] == 0 {
			delete(hs.barred, node)
		}
	}
}

func (hs *holders) isBarred(node dc.NodeID) bool {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.barred[node] > 0
}

func (hs *holders) idle() bool {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.loaded && len(hs.byID)+len(hs.shared) == 0
}

// tidy forgets what has ended, and gives the delegations that are abandoned.
func (hs *holders) tidy(live data.Delegations) (abandoned []uint64) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.loaded = true
	maps.DeleteFunc(hs.shared, func(_ file.Ino, s sharedInode) bool { return time.Since(s.until) > sharedMost })
	maps.DeleteFunc(hs.byID, func(id uint64, h *holder) bool {
		return live.Find(id) == nil && time.Since(h.heard) > dc.OpTimeout // or its row may be about to appear
	})
	for _, d := range live {
		if h := hs.holderLocked(d.Id); time.Since(h.heard) > abandonedAfter {
			h.revoked, abandoned = true, append(abandoned, d.Id)
		}
	}
	return abandoned
}

// tendDelegations revokes the delegations of nodes that are long gone.
func (s *Service) tendDelegations(ctx context.Context, r replica.Replica, t *term) error {
	if t.holders.idle() {
		return nil
	}
	live, err := delegationsOf(r)
	if err != nil {
		return err
	}
	for _, id := range t.holders.tidy(live) {
		if err := undelegate(ctx, r, id); err != nil {
			return err
		}
	}
	return nil
}

// KeepDelegation renews a delegation, and waits a moment for its recall.
func (s *Service) KeepDelegation(
	ctx context.Context, q *dcpb.DataKeepDelegationRequest,
) (*dcpb.DataKeepDelegationReply, error) {
	r, t, err := s.admitHolder(ctx, q.Header)
	if err == nil && guard.FromWorker(ctx) {
		err = keepOfWorker(ctx, r, t, q)
	}
	if err != nil {
		return nil, err
	}
	recall, err := t.holders.renew(q.Id, guard.FromWorker(ctx))
	if err != nil {
		return nil, err
	}
	err = r.View(ctx, func(rd storage.Reader) error {
		if data.LoadDelegations(rd).Find(q.Id) == nil {
			return data.DelegationEnded()
		}
		return nil
	})
	if err != nil || !q.Wait {
		return &dcpb.DataKeepDelegationReply{}, err
	}
	select {
	case <-recall:
		return &dcpb.DataKeepDelegationReply{Recalled: true}, nil
	case <-time.After(recallPoll):
	case <-t.over:
	case <-ctx.Done():
	}
	return &dcpb.DataKeepDelegationReply{}, nil
}

// recallInode waits until the delegation that has ino has ended, unless there is none or it is of the session except.
func (s *Service) recallInode(ctx context.Context, r replica.Replica, ino file.Ino, except uint64) error {
	d, err := delegationOf(r, ino)
	if err != nil || d == nil || d.Session == except {
		return err
	}
	return s.recallDelegation(ctx, r, d, ino)
}

// recallFor recalls the delegations for which the machine would refuse c.
func (s *Service) recallFor(ctx context.Context, r replica.Replica, c *command.DataCommand) error {
	return s.recallEach(ctx, r, func(rd storage.Reader) file.Ino { return data.Blocker(rd, c) })
}

// recallAncestors recalls a page of directories from dir upwards, whose modes and names a permission depends on. It
// leaves the delegations that spared, which may be nil, tells.
func (s *Service) recallAncestors(
	ctx context.Context, r replica.Replica, dir file.Ino, spared func(*command.DataDelegation) bool,
) error {
	return s.recallEach(ctx, r, func(rd storage.Reader) file.Ino {
		all := data.LoadDelegations(rd)
		if spared != nil {
			all = slices.DeleteFunc(all, spared)
		}
		if len(all) == 0 {
			return 0
		}
		for _, in := range data.Ancestors(rd, dir, ancestorsPage) {
			if all.Of(rd, file.Ino(in.Ino)) != nil {
				return file.Ino(in.Ino)
			}
		}
		return 0
	})
}

// recallEach recalls the delegated inodes that next finds, until it gives 0. A busy node takes inodes back faster than
// they can be recalled one by one, so a node that is in the way a second time gets none until the end.
func (s *Service) recallEach(ctx context.Context, r replica.Replica, next func(storage.Reader) file.Ino) error {
	var recalled []dc.NodeID
	for {
		var ino file.Ino
		err := r.Local(func(rd storage.Reader) error { ino = next(rd); return nil })
		if err != nil || ino == 0 {
			return err
		}
		d, err := delegationOf(r, ino)
		if err != nil {
			return err
		} else if d == nil { // it has just ended
			continue
		}
		node := dc.NodeID(d.Node)
		if t := s.leaders.Of(r.Group()); t != nil && slices.Contains(recalled, node) {
			defer t.holders.bar(node)()
		}
		recalled = append(recalled, node)
		if err := s.recallDelegation(ctx, r, d, ino); err != nil {
			return err
		}
	}
}

// holderIsSilent tells whether ino is delegated to a node that has missed its renewals. That node may still have it
// open, and commit writes to it when it is back.
func (s *Service) holderIsSilent(r replica.Replica, ino file.Ino) bool {
	t := s.leaders.Of(r.Group())
	if t == nil || t.holders.idle() {
		return false
	}
	d, _ := delegationOf(r, ino) // the caller's next use of r fails too
	return d != nil && t.holders.silentFor(d.Id) > 2*recallPoll
}

// recallAll waits until the delegations that exist now have ended.
func (s *Service) recallAll(ctx context.Context, r replica.Replica) error {
	all, err := delegationsOf(r)
	for _, d := range all {
		if err := s.recallDelegation(ctx, r, d, 0); err != nil {
			return err
		}
	}
	return err
}

// recallDelegation waits until d's node has committed its changes and ended it, or revokes it if that node is silent.
func (s *Service) recallDelegation(
	ctx context.Context, r replica.Replica, d *command.DataDelegation, ino file.Ino,
) error {
	for wait := (backoff{}); ; {
		t, err := s.termOf(r)
		if err != nil {
			return err
		}
		if live, err := delegationsOf(r); err != nil || live.Find(d.Id) == nil {
			return err
		}
		if t.holders.want(d.Id, ino) {
			s.cfg.Log.Warn("revoking the delegation of a silent node; changes that it has not written back are lost",
				"group", r.Group(), "holder", dc.NodeID(d.Node))
			t.spare(s.cfg.Grace) // it may have files open
			return undelegate(ctx, r, d.Id)
		}
		if wait.pause(ctx, "") != nil {
			return dc.Errorf(dc.Unavailable, "", ino.String(), "waiting for node %s to write back its changes: %w",
				dc.NodeID(d.Node), ctx.Err())
		}
	}
}

func undelegate(ctx context.Context, r replica.Replica, id uint64) error {
	op := &command.DataCommand_Undelegate{Undelegate: &command.DataUndelegate{Id: id}}
	_, err := propose(ctx, r, r.NewID(), &command.DataCommand{Version: data.WritebackVersion, Op: op})
	return err
}

func delegationOf(r replica.Replica, ino file.Ino) (d *command.DataDelegation, _ error) {
	err := r.Local(func(rd storage.Reader) error { d = data.LoadDelegations(rd).Of(rd, ino); return nil })
	return d, err
}

func delegationsOf(r replica.Replica) (all data.Delegations, err error) {
	err = r.Local(func(rd storage.Reader) error { all = data.LoadDelegations(rd); return nil })
	return all, err
}

// meets tells whether a read of ino must wait for a recall. The holder's own need not: it asks with its lease
// connection only if it did not have the inode when the read began, or for the sake of other inodes.
func (l *look) meets(rd storage.Reader, ino file.Ino) bool {
	l.delegations = data.LoadDelegations(rd)
	switch d := l.delegations.Of(rd, ino); {
	case d == nil:
	case l.conn != nil && l.conn.Session == d.Session:
		l.withheld = []uint64{uint64(ino)}
	default:
		l.recall = ino
	}
	return l.recall != 0
}

// shown gives an inode that was found in a directory, or only its number if it is delegated.
func (l *look) shown(in *command.DataInode) *command.DataInode {
	if l.delegations.Find(in.Delegation) != nil {
		return &command.DataInode{Ino: in.Ino}
	}
	return in
}
