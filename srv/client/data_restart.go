package client

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	dataHandover       = "data client"
	dataSuspendTimeout = 3 * time.Second // covers an election
	restartPoll        = 2 * time.Millisecond
)

// savedData is what a [Data] leaves to the next daemon.
type savedData struct {
	Locks *savedFileLocks `json:",omitempty"`
	// Hold is a session without locks in each of so many groups, which keeps them from purging open files.
	Hold   uint64 `json:",omitempty"`
	Groups int    `json:",omitempty"`
}

type savedFileLocks struct {
	Session, Epoch, Number uint64
	Until                  time.Duration // of DataConfig.Clock
	Held                   []file.Lock
}

// PrepareRestart makes this node's file locks last for dc.RestartHold, also those that are taken from now on. The
// cluster must have the format of 0.13.
func (d *Data) PrepareRestart(ctx context.Context) error {
	for !d.locks.prepare() {
		if !retry.Sleep(ctx, restartPoll) {
			return lockGivenUp(ctx)
		}
	}
	return nil
}

// prepare tells whether no lock is left that would end sooner.
func (k *fileLocks) prepare() (done bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	s, first := k.session, !k.restarting
	switch k.restarting = true; {
	case s == nil || s.checkLocked() != nil || s.long:
		return true
	case len(s.files) == 0:
		s.resignLocked()
		return true
	case first:
		chans.Wake(s.wake)
	}
	return false
}

// Suspend leaves this node's file locks in next, and has the leaders keep its open files. It comes between
// PrepareRestart and Close, when no lock is taken or given up any more.
func (d *Data) Suspend(ctx context.Context, next *handover.State) error {
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(ctx, dc.System(d.c.Node())), dataSuspendTimeout)
	defer cancel()
	var saved savedData
	var holding sync.WaitGroup
	d.mu.Lock()
	if len(d.open) > 0 {
		saved.Hold = d.session
		holding.Go(func() {
			q := func(h *dcpb.Header) *dcpb.DataKeepLocksRequest {
				return &dcpb.DataKeepLocksRequest{
					Header: h, Session: d.session, Register: true, Restarting: true, Suspended: true,
				}
			}
			if err := d.keepEverywhere(ctx, q); err != nil {
				d.c.cfg.Log.Warn("files that are open and removed may not outlast a long restart", "err", err)
			}
		})
	}
	d.mu.Unlock()
	saved.Locks = d.locks.suspend(ctx)
	holding.Wait()
	saved.Groups = d.places.count()
	return handover.Put(next, dataHandover, saved)
}

// keepEverywhere speaks about a session to the leaders of all groups.
func (d *Data) keepEverywhere(ctx context.Context, q func(*dcpb.Header) *dcpb.DataKeepLocksRequest) error {
	return d.eachKnown(func(g *dataGroup) error {
		return g.query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) error {
			_, err := c.KeepLocks(ctx, q(h))
			return err
		})
	})
}

// suspend ends the session here and not at the leader. It returns nil if the session holds nothing.
func (k *fileLocks) suspend(ctx context.Context) *savedFileLocks {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := k.session
	if k.closed = true; s == nil || s.checkLocked() != nil || s.ranges == 0 {
		return nil
	}
	s.stop()
	k.mu.Unlock()
	k.running.Wait()
	k.mu.Lock()
	// The claim ends the session's delegations, waits and doubts. If it fails, that of the next daemon does.
	k.restarting, s.suspended, s.claimed, s.settled = true, true, false, s.number+1
	for !s.claimed && s.checkLocked() == nil && ctx.Err() == nil {
		k.mu.Unlock()
		if s.renew(ctx) != nil {
			retry.Sleep(ctx, retry.Around(maxBackoff))
		}
		k.mu.Lock()
	}
	if s.checkLocked() != nil {
		return nil
	}
	saved := &savedFileLocks{Session: s.id, Epoch: s.epoch, Number: s.number, Until: s.until}
	for _, f := range s.files {
		saved.Held = append(saved.Held, f.held...)
	}
	s.endLocked(dc.Errorf(dc.Stale, "lock", "", "this node's locks of files are left to the next daemon"))
	return saved
}

// Resume continues what [Data.Suspend] has left, if anything. It comes before all other calls, and does not block. By
// the time that from is settled, each open file must have been named to [Data.Opened] and each owner of locks to
// [Data.ResumeLocks].
func (d *Data) Resume(from *handover.State) {
	saved, _ := handover.Take[savedData](from, dataHandover)
	if saved.Locks != nil {
		d.locks.resume(saved.Locks, from.Settled())
	}
	if saved.Hold == 0 {
		return
	}
	d.places.atLeast(saved.Groups)
	var ctx context.Context
	ctx, d.stopResuming = context.WithTimeout(d.c.own(), dc.RestartHold) // then the hold ends by itself
	d.resuming.Go(func() {
		select {
		case <-ctx.Done():
		case <-from.Settled():
		}
		for ctx.Err() == nil && d.endHold(ctx, saved.Hold) != nil {
			retry.Sleep(ctx, retry.Around(maxBackoff))
		}
	})
}

func (d *Data) endHold(ctx context.Context, session uint64) error {
	d.reported.Store(false)
	if err := d.Report(ctx); err != nil {
		return err
	}
	return d.keepEverywhere(ctx, func(h *dcpb.Header) *dcpb.DataKeepLocksRequest {
		return &dcpb.DataKeepLocksRequest{Header: h, Session: session, End: true}
	})
}

func (k *fileLocks) resume(saved *savedFileLocks, settled <-chan struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := newFileSession(k, saved.Session)
	s.epoch, s.number, s.settled, s.until = saved.Epoch, saved.Number, saved.Number+1, saved.Until
	s.resuming, s.used, s.unclaimed = true, k.d.cfg.Clock(), map[file.Lock]bool{}
	for _, l := range saved.Held {
		f := s.fileLocked(l.Ino)
		f.held = append(f.held, l)
		s.ranges++
		s.unclaimed[allOf(l)] = true
	}
	k.session = s
	chans.Wake(s.listen)
	k.running.Go(func() {
		select {
		case <-s.over:
		case <-settled:
			s.releaseUnclaimed()
		}
	})
}

// allOf stands for all that the owner of l may hold of its file. A mount has locks of its own beyond file.LockEnd.
func allOf(l file.Lock) file.Lock {
	return file.Lock{Ino: l.Ino, Owner: l.Owner, Flock: l.Flock, End: math.MaxUint64 - 1}
}

// ResumeLocks keeps the locks that l's owner had of its file under the previous daemon. It returns false if they are
// lost. It does not block.
func (d *Data) ResumeLocks(l file.Lock) bool {
	d.locks.mu.Lock()
	defer d.locks.mu.Unlock()
	f := d.locks.fileLocked(l.Ino)
	if f == nil {
		return false
	}
	delete(f.s.unclaimed, allOf(l))
	return slices.ContainsFunc(f.held, l.SameHolder)
}

func (s *fileSession) releaseUnclaimed() {
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	for all := range s.unclaimed {
		if f := s.files[all.Ino]; f != nil {
			f.believeLocked(file.Locks.Remove, all)
			f.doubt = true
		}
	}
	s.unclaimed = nil
	chans.Wake(s.doubts)
}

// reliedOnLocked tells whether some open file must hear of the loss of f's locks.
func (f *lockedFile) reliedOnLocked() bool {
	return slices.ContainsFunc(f.held, func(l file.Lock) bool { return isReliedOn(l) && !f.s.unclaimed[allOf(l)] })
}
