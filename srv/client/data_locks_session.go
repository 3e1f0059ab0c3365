package client

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// A fileSession is what a mount's locks of files last as long as. One that has ended stays so; the next lock begins another.
type fileSession struct {
	k      *fileLocks
	id     uint64
	stop   context.CancelFunc // of its goroutines
	over   <-chan struct{}    // closed by stop
	wake   chan struct{}      // has keep speak up at once
	doubts chan struct{}      // has resolve look at the files
	listen chan struct{}      // has hearRecalls begin

	// Under k.mu; times are of DataConfig.Clock.
	err     error         // why it has ended
	until   time.Duration // when its locks must no longer be believed
	used    time.Duration
	epoch   uint64        // of the leader whose grants count; 0 until it is registered
	claimed bool          // that leader knows what it holds
	known   chan struct{} // nil while requests may be made; otherwise closed when they may
	number  uint64        // the last one given to a request, a claim or a place
	settled uint64        // requests of lower numbers are to be ignored
	ranges  int           // held, of all files
	files   map[file.Ino]*lockedFile

	delegated map[file.Ino]*lockedFile
	takes     [file.MaxDelegations]lockTakes

	long      bool               // until is that of a restart
	suspended bool               // this daemon changes its locks no more
	resuming  bool               // it is an earlier daemon's, and no leader has heard this one's claim
	unclaimed map[file.Lock]bool // that daemon's owners, as of allOf, whose files have not been resumed
}

// newFileSession is called under k.mu.
func newFileSession(k *fileLocks, id uint64) *fileSession {
	ctx, stop := context.WithCancel(k.d.c.own())
	s := &fileSession{
		k: k, id: id, stop: stop, over: ctx.Done(), wake: make(chan struct{}, 1),
		doubts: make(chan struct{}, 1), listen: make(chan struct{}, 1),
		known: make(chan struct{}), files: map[file.Ino]*lockedFile{}, delegated: map[file.Ino]*lockedFile{},
	}
	k.running.Go(func() { s.keep(ctx) })
	k.running.Go(func() { s.resolve(ctx) })
	k.running.Go(func() { s.hearRecalls(ctx) })
	return s
}

// fileLocked gives a file of the session, which it adds if need be.
func (s *fileSession) fileLocked(ino file.Ino) *lockedFile {
	if s.files[ino] == nil {
		s.files[ino] = &lockedFile{s: s, ino: ino, turn: make(chan struct{}, 1), places: map[uint64]bool{}}
	}
	return s.files[ino]
}

// close ends the session, so that others need not wait for its time to pass.
func (k *fileLocks) close() {
	k.mu.Lock()
	k.closed = true
	if s := k.session; s != nil && s.checkLocked() == nil {
		s.resignLocked()
	}
	k.mu.Unlock()
	k.running.Wait()
}

// checkLocked says why the session has ended, if it has. Whoever relies on a lock looks at the clock here: after a pause of the process no timer is sure to come first.
func (s *fileSession) checkLocked() error {
	if s.err == nil && s.epoch != 0 && s.k.d.cfg.Clock() >= s.until {
		s.loseLocked("no leader has answered for " + file.LockTTL.String())
	}
	return s.err
}

func (s *fileSession) loseLocked(why string) {
	if s.err == nil && s.ranges > 0 {
		s.k.d.c.cfg.Log.Warn("this node's locks of files are lost", "locks", s.ranges, "why", why)
	}
	s.endLocked(dc.Errorf(dc.Stale, "lock", "", "this node's locks of files are lost: %s", why))
}

// loseFileLocked gives up the locks of a file that a new leader has refused.
func (s *fileSession) loseFileLocked(ino file.Ino) {
	f := s.files[ino]
	if f == nil || len(f.held) == 0 {
		return
	}
	s.k.d.c.cfg.Log.Warn("this node's locks of a file are lost: the new leader has refused them", "inode", uint64(ino))
	s.ranges -= len(f.held)
	if f.reliedOnLocked() {
		s.k.lost[ino] = true
	}
	f.held = nil
	if f.losses++; f.users == 0 && !f.doubt {
		delete(s.files, ino)
	}
}

func (s *fileSession) endLocked(err error) {
	if s.err != nil {
		return
	}
	s.err = err
	s.stop()
	for ino, f := range s.files {
		if f.reliedOnLocked() {
			s.k.lost[ino] = true
		}
	}
}

// resignLocked ends a session that lives, and has the leader told.
func (s *fileSession) resignLocked() {
	s.loseLocked("the node released them")
	s.k.running.Go(func() {
		ctx, cancel := context.WithTimeout(s.k.d.c.own(), lockFarewell)
		defer cancel()
		_ = s.k.d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) error {
			_, err := c.KeepLocks(ctx, &dcpb.DataKeepLocksRequest{Header: h, Session: s.id, End: true})
			return err
		})
	})
}

// await waits until the leader knows the session, and gives its epoch.
func (s *fileSession) await(ctx context.Context) (uint64, error) {
	for {
		s.k.mu.Lock()
		epoch, known, err := s.epoch, s.known, s.checkLocked()
		s.k.mu.Unlock()
		if known == nil || err != nil {
			return epoch, err
		}
		select {
		case <-known:
		case <-s.over:
		case <-ctx.Done():
			return 0, lockGivenUp(ctx)
		}
	}
}

// unknownLocked holds requests back until a leader has said that it knows the session.
func (s *fileSession) unknownLocked() {
	if s.known == nil {
		s.known = make(chan struct{})
	}
	chans.Wake(s.wake)
}

// keep registers the session, speaks up for it, and claims its locks of each new leader, until it ends.
func (s *fileSession) keep(ctx context.Context) {
	tick := time.NewTicker(file.LockRenew)
	defer tick.Stop()
	for {
		_ = s.renew(ctx) // it is asked again while there is time
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-s.wake:
		}
	}
}

// renew asks one question, and takes the answer in.
func (s *fileSession) renew(ctx context.Context) error {
	var q *dcpb.DataKeepLocksRequest
	var out *dcpb.DataKeepLocksReply
	var sent time.Duration
	err := s.k.d.first().query(ctx, func(ctx context.Context, c dcpb.DataClient, h *dcpb.Header) (err error) {
		sent = s.k.d.cfg.Clock()
		if q, err = s.question(h); err == nil {
			out, err = c.KeepLocks(ctx, q)
		}
		return err
	})
	s.kept(sent, q, out, err)
	return err
}

// question is what keep says next. A session claims only while no request of its epoch has been made, so no grant can be missing from the claim.
func (s *fileSession) question(h *dcpb.Header) (*dcpb.DataKeepLocksRequest, error) {
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	q := &dcpb.DataKeepLocksRequest{Header: h, Session: s.id, Epoch: s.epoch, Settled: s.settled, Register: s.epoch == 0}
	q.AnswersProbes = true
	s.number++
	q.Number, q.Restarting, q.Suspended = s.number, s.k.restarting || s.resuming, s.suspended
	if !q.Restarting { // the leader may shorten the session, and its answer be lost
		s.until, s.long = min(s.until, s.k.d.cfg.Clock()+file.LockTTL), false
	}
	if !q.Register && !s.claimed {
		q.Claim, q.Divisible = true, true
		for _, f := range s.files {
			if f.undelegateLocked(); f.doubt {
				chans.Wake(s.doubts)
			}
			q.Held = append(q.Held, lockMessages(f.held)...)
		}
	}
	return q, s.checkLocked()
}

// kept takes in the answer to a question of keep.
func (s *fileSession) kept(sent time.Duration, q *dcpb.DataKeepLocksRequest, out *dcpb.DataKeepLocksReply, err error) {
	s.k.mu.Lock()
	defer s.k.mu.Unlock()
	switch {
	case s.checkLocked() != nil:
	case err != nil && s.epoch == 0:
		s.endLocked(err)
	case err != nil && dc.KindOf(err) == dc.Conflict:
		s.loseLocked(err.Error())
	case err != nil: // it is asked again while there is time
	case out.Lost:
		s.loseLocked("the leader has not heard from this node for too long")
	case len(s.files) == 0 && sent-s.used > file.LockIdle:
		s.resignLocked()
	default:
		for _, ino := range out.Refused {
			s.loseFileLocked(file.Ino(ino))
		}
		s.until, s.epoch, s.claimed = sent+file.LockTTL, out.Epoch, out.Known
		if s.long = q.Restarting && out.Restarting; s.long {
			s.until = sent + dc.RestartHold
		}
		if s.resuming && s.claimed { // the next question asks for the ordinary time
			s.resuming = false
			chans.Wake(s.wake)
		}
		if !s.claimed {
			s.unknownLocked()
		} else if s.known != nil {
			close(s.known)
			s.known = nil
		}
	}
}

// resolve tells the leader of files that are in doubt, until the session ends. It is apart from keep, which must never wait for a file's turn.
func (s *fileSession) resolve(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.doubts:
		}
		s.k.mu.Lock()
		for _, f := range s.files {
			if f.doubt {
				f.tellLocked(ctx)
			}
		}
		s.k.mu.Unlock()
		retry.Sleep(ctx, retry.Around(maxBackoff))
	}
}
