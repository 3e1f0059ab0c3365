package storage

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/dgraph-io/badger/v4"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

const (
	// quickVerifyBytes is the size up to which a shard's tables are verified whenever Badger is opened. Larger shards
	// are verified the first time only, because readers wait meanwhile.
	quickVerifyBytes = 64 * dc.MiB
	// scrubBytesPerSecond limits the reading of Scrub.
	scrubBytesPerSecond = 8 * dc.MiB
)

// condemn records that the generation's tables are damaged. From then on it is neither read nor applied to.
func (g *generation) condemn(cause error) {
	if g.damage.CompareAndSwap(nil, &cause) && g.isLarge.Load() {
		_ = g.markSuspect() // it may be marked already
	}
}

// damaged returns the cause given to condemn, or nil.
func (g *generation) damaged() error {
	if cause := g.damage.Load(); cause != nil {
		return *cause
	}
	return nil
}

// verify checks the tables before Badger opens them. The caller is the only one who opens or closes the files.
func (g *generation) verify(cfg *Config) error {
	if g.verified && (g.isLarge.Load() || tableBytes(g.path) > quickVerifyBytes) {
		return nil
	}
	check, lazy := wholeTableCheck(), g.beginUnverified()
	if lazy {
		check = checkTableEnd
	}
	err := checkTables(g.path, 0, check, func(uint64, int) error { cfg.progress(); return nil })
	g.verified = err == nil
	if g.verified && !lazy {
		g.clearSuspect()
	}
	return err
}

// checkHibernated looks for damage in a shard that begins hibernated, as far as that is quick.
func checkHibernated(path string, rec checkpointRecord) error {
	if err := checkManifest(path); err != nil || rec.Index == 0 || tableBytes(path) > quickVerifyBytes {
		return err
	}
	return verifyTables(path, func(int) error { return nil })
}

// intact panics with a *Fault if the generation is damaged. It is called after Badger has answered.
func (r reader) intact() {
	if err := r.g.damaged(); err != nil {
		panic(corrupt("", "%v", err))
	}
}

// panicked takes the value of a panic inside Badger, or nil, for damage, and panics with a *Fault.
func (r reader) panicked(p any) {
	if p == badger.ErrDBClosed || p == badger.ErrDiscardedTxn { // no damage
		panic(&Fault{p.(error)})
	}
	switch p := p.(type) {
	case nil:
		return
	case *Fault:
		if !isCorrupt(p) {
			panic(p)
		}
		r.g.condemn(corrupt(r.g.path, "%v", p.Err))
	default:
		r.g.condemn(corrupt(r.g.path, "a table cannot be decoded: %.200v", p))
	}
	r.intact()
}

func (s *Shard) isCurrent(g *generation) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.gen == g
}

// replaceOrFail asks for a new state in place of the damaged one, and stops the shard if none will come. It returns the
// error for those who wanted to use the state. The caller does not hold mu.
func (s *Shard) replaceOrFail(cause error) error {
	if !s.cfg.Replace(cause) {
		s.cfg.Damaged(cause)
		s.fail(cause)
		return cause
	}
	return beingReplaced(cause)
}

func beingReplaced(cause error) error {
	return dc.Errorf(dc.Unavailable, "", "", "this replica is being rebuilt, ask again: %v", cause)
}

// abandon ends an Apply that has met damage. It forgets the entries that were run but not committed, whose outcome
// other replicas know, and returns the remaining results. Called under apply.
func (s *Shard) abandon(entries []Entry, results [][]Result) [][]Result {
	m := s.Mark()
	s.ledger.applied, s.ledger.term, s.ledger.clock = m.Index, m.Term, s.Clock()
	for len(results) > 0 && entries[len(results)-1].Index > m.Index {
		results = results[:len(results)-1]
	}
	return results
}

// Scrub verifies the shard's tables and segments, slowly, while the shard is in use. Damage is reported to
// Config.Rotten and returned as dc.Corrupt. A hibernated shard stays so, unless it has segments.
func (s *Shard) Scrub(ctx context.Context) error {
	s.mu.Lock()
	g, err := s.gen, s.failed
	s.mu.Unlock()
	if err != nil {
		return err
	}
	pace := func(bytes int) error { // unlike a rate limiter, this also leaves a slow disk time for others
		retry.Sleep(ctx, time.Duration(bytes)*time.Second/scrubBytesPerSecond)
		return ctx.Err()
	}
	// Files that were never checkpointed may be torn by a power cut; they are discarded when the shard is opened.
	if s.Durable().Index > 0 || !s.Stats().Shelved {
		err = unreadable(g.scrubTables(&s.cfg, pace))
	}
	switch {
	case !s.isCurrent(g):
		return nil
	case isCorrupt(err):
		g.condemn(err)
		err = s.noticed(g, err)
	case err == nil && g.segmentBytes() > 0:
		err = s.scrubSegments(pace)
	}
	return dc.Wrap(err, "storage.scrub", s.dir)
}

// unreadable takes the errors with which a disk or a file system reports damage for a failed checksum.
func unreadable(err error) error {
	if errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, syscall.EUCLEAN) {
		return corrupt("", "%v", err)
	}
	return err
}

// Verify checks the shard's files at full speed, even after damage was found, and tells whether it is worth opening
// them again. It leaves out the segments if a table was found damaged, because the tables give their lengths.
func (s *Shard) Verify(ctx context.Context) error {
	s.mu.Lock()
	g, err := s.gen, s.failed
	s.mu.Unlock()
	if err != nil {
		return err
	}
	pace := func(int) error { return ctx.Err() }
	_, err = readCheckpoint(g.path)
	if err = errors.Join(err, verifyHeaders(g.path)); err == nil {
		err = verifyTables(g.path, pace)
	}
	if err == nil && g.damaged() == nil && g.segmentBytes() > 0 {
		err = s.scrubSegments(pace)
	}
	return dc.Wrap(err, "storage.verify", s.dir)
}

// scrubSegments reads the state as a snapshot would: only the rows know how much of each segment is valid.
func (s *Shard) scrubSegments(pace func(bytes int) error) error {
	h, err := s.Hold(0, 0)
	if err != nil {
		return err
	}
	defer h.Release()
	for p := (piece{}); ; {
		if done, err := h.read(&p); done || err != nil {
			return err
		}
		if err := pace(pieceBytes); err != nil {
			return err
		}
	}
}
