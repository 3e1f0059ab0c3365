package writeback

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	idleAfter      = 5 * time.Second // a session without changes ends
	maxCopiedBytes = 128 * dc.MiB    // one that has more rows ends
	retryAfter     = 100 * time.Millisecond
	spaceEvery     = time.Second
	// publishWithin bounds the wait for buffered writes at a recall. Their commit may be what has caused it.
	publishWithin = time.Second
	// handBackWithin bounds each step of a session's end. A leader that misses it revokes the delegation.
	handBackWithin = 2 * time.Second
)

// A session is a node's delegations and its log. Its fields are under Cache.mu.
type session struct {
	user  *dc.Principal // on a worker, whose changes it takes; it never changes
	abort context.CancelFunc
	start func(task func(context.Context)) // runs a task until the session is over
	kick  chan struct{}                    // the log is no longer empty
	hurry chan struct{}                    // somebody waits for it

	held     []*delegation
	log      []*entry
	logBytes int
	blocks   map[file.BlockID][]byte // those that the log has named; nil once they are committed
	used     time.Duration           // when the last change was made
	ahead    uint32
	ending   bool // it takes no more changes
	dropped  bool // the rest of its log is lost, so its delegations answer nothing
}

// A delegation is what a session holds of one group.
type delegation struct {
	id     uint64
	group  int
	caller *command.DataCaller // on a worker, its user as the members know it

	rows      *data.Copy
	until     time.Duration // of Config.Clock: until then nobody else can have its inodes
	revoked   bool
	nextSeq   uint64 // of a new inode; the session ends before the reserved ones do
	committed uint64 // changes
}

// holding gives the delegation that has ino, or nil. s may be nil.
func (s *session) holding(ino file.Ino) *delegation {
	if s == nil {
		return nil
	}
	for _, d := range s.held {
		if d.rows.Has(ino) {
			return d
		}
	}
	return nil
}

func (s *session) size() (inodes, sizeBytes int) {
	for _, d := range s.held {
		n, b := d.rows.Size()
		inodes, sizeBytes = inodes+n, sizeBytes+b
	}
	return inodes, sizeBytes
}

func (s *session) end() {
	s.ending = true
	chans.Wake(s.kick)
	chans.Wake(s.hurry)
}

// awaitEndLocked ends s and waits until it is over.
func (c *Cache) awaitEndLocked(ctx context.Context, s *session) error {
	for s.end(); c.session == s; {
		if err := c.waitLocked(ctx); err != nil {
			return err
		}
	}
	return nil
}

// addLocked adds a new delegation to the session, and begins one for the caller if there is none.
func (c *Cache) addLocked(caller context.Context, d *delegation) {
	s := c.session
	if s == nil {
		ctx, abort := context.WithCancel(c.asNode(context.Background()))
		s = &session{
			abort: abort, start: func(task func(context.Context)) { c.sessions.Go(func() { task(ctx) }) },
			kick: make(chan struct{}, 1), hurry: make(chan struct{}, 1), blocks: map[file.BlockID][]byte{},
		}
		if who, _ := dc.PrincipalOf(caller); c.cfg.Worker {
			s.user = &who
		}
		c.session = s
		c.active.Store(true)
		s.start(func(ctx context.Context) { c.finish(ctx, s, c.commitLog(ctx, s)) })
		s.start(func(ctx context.Context) {
			for retry.Sleep(ctx, spaceEvery) {
				c.checkSpace(ctx)
			}
		})
	}
	s.held = append(s.held, d)
	s.start(func(ctx context.Context) { c.keep(ctx, s, d) })
}

// keep renews a delegation until ctx ends, and ends the session when it is recalled or revoked.
func (c *Cache) keep(ctx context.Context, s *session, d *delegation) {
	for wait := true; ctx.Err() == nil; {
		sent, recalled, err := c.KeepDelegation(s.asUser(ctx), d.group, d.id, wait)
		if w := c.writer.Load(); w != nil && recalled {
			publishing, cancel := context.WithTimeout(ctx, publishWithin)
			_ = (*w).Publish(publishing) // what is left stays in its buffer, under a claim
			cancel()
		}
		c.mu.Lock()
		if err == nil && !s.dropped {
			d.until = sent + leaseclock.Usable(file.DelegationTTL)
			c.wakeLocked()
		}
		if recalled {
			c.stats.Recalls++
		}
		if d.revoked = dc.KindOf(err) == dc.Stale; d.revoked || recalled {
			s.end()
		}
		ending := s.ending
		wait = !ending && c.cfg.Clock() < d.until
		c.mu.Unlock()
		if ending || err != nil {
			retry.Sleep(ctx, retryAfter)
		}
	}
}

// finish gives all inodes back. If failure is not nil, the rest of the log is dropped.
func (c *Cache) finish(ctx context.Context, s *session, failure error) {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	c.dropLog(s, failure)
	c.mu.Lock()
	held := s.held
	s.held, s.log = nil, nil
	c.wakeLocked()
	c.mu.Unlock()
	var inos []file.Ino
	for _, d := range held {
		inos = append(inos, d.rows.Inos()...)
	}
	if k := c.keeper.Load(); k != nil {
		(*k).Revoked(inos)
	}
	if w := c.writer.Load(); w != nil {
		claiming, cancel := context.WithTimeout(ctx, handBackWithin)
		_ = (*w).Claim(claiming, inos) // it tries again, as after any loss of its claims
		cancel()
	}
	var all sync.WaitGroup
	for _, d := range held {
		all.Go(func() { c.handBack(ctx, d) })
	}
	all.Wait()
	s.abort()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.session = nil
	c.active.Store(false)
	c.wakeLocked()
}

func (c *Cache) handBack(ctx context.Context, d *delegation) {
	ctx, cancel := context.WithTimeout(ctx, handBackWithin)
	defer cancel()
	inos := dc.ConvertIDs[uint64](d.rows.Inos())
	q := &dcpb.DataWriteBackRequest{Batch: command.Append(nil, &command.DataBatch{Delegation: d.id})}
	if _, err := c.WriteBack(ctx, d.group, q, nil, inos); err != nil {
		c.cfg.Log.Debug("cannot end a delegation", "err", err)
	}
}
