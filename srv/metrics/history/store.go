package history

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

// JobLabel is the label that says whose limit a series counts against.
const JobLabel = "job"

const (
	logName  = "head"
	tempName = "block.tmp"
	// headShare is the part of Config.MaxBytes at which the log is sealed, and which blocks leave free for it.
	headShare = 8
	// settleRounds is how many rounds must follow a jump of the time before blocks expire by it. A node that starts
	// with a wrong clock learns the cluster's time within seconds.
	settleRounds = 12
)

// Config has the limits of a store. All fields are required.
type Config struct {
	Dir          string
	Interval     time.Duration // between two calls of Append
	BlockSpan    time.Duration // how much time a block covers
	Retention    time.Duration
	MaxBytes     int64
	MaxSeries    int         // in one block; jobs get three quarters, and tables and topics as many again
	MaxJobSeries int         // of one job in one block
	DiskFull     func() bool // nothing is written while it is true
	Log          *slog.Logger
}

// A Sample is the current value of a series.
type Sample struct {
	Labels labels.Labels
	Value  float64
}

// A Store is the history of one node. One goroutine calls Append and Close, and any may call the other methods.
type Store struct {
	cfg Config
	log *os.File // nil if the head is not being written to disk
	// steady counts the rounds since the start or the last jump of the time.
	steady int
	last   int64 // the time of the last round, also if it had nothing to store

	mu       sync.Mutex
	head     *head
	logBytes int64
	blocks   []Block // oldest first
}

// Open reads what an earlier run has left in the directory. If the disk fails, the store works from memory.
func Open(cfg Config) *Store {
	s := &Store{cfg: cfg, head: newHead()}
	if err := s.load(); err != nil {
		cfg.Log.Warn("cannot read the history of metrics", "dir", cfg.Dir, "err", err)
	}
	return s
}

func (s *Store) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

func (s *Store) load() error {
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return err
	}
	_ = os.Remove(s.path(tempName)) // usually there is none
	entries, err := os.ReadDir(s.cfg.Dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		b, ok := ParseBlockName(e.Name())
		if info, err := e.Info(); ok && err == nil {
			b.Bytes = info.Size()
			s.blocks = append(s.blocks, b)
		}
	}
	log, err := os.ReadFile(s.path(logName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	h, intact := replay(log)
	if intact < len(log) {
		s.cfg.Log.Warn("the end of the log of metrics is torn or damaged, and is dropped", "bytes", len(log)-intact)
	}
	s.head, s.logBytes = h, int64(intact)
	return s.openLog()
}

// openLog opens the log and cuts it down to what the head has.
func (s *Store) openLog() error {
	f, err := os.OpenFile(s.path(logName), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	if err := f.Truncate(s.logBytes); err != nil {
		return errors.Join(err, f.Close())
	}
	s.log = f
	return nil
}

// Append stores the values of all series at a time in Unix milliseconds. Series that are left out have ended. It
// returns how many samples of each job were dropped because of the limits; the job "" is the node itself.
func (s *Store) Append(t int64, samples []Sample) (dropped map[string]int) {
	h, interval := s.head, s.cfg.Interval.Milliseconds()
	previous := s.last
	if s.last = t; len(samples) == 0 && len(h.series) == 0 { // nothing is written, and blocks still expire
		if s.steady++; t > previous+3*interval {
			s.steady = 0
		}
		s.expire(t)
		return nil
	}
	if h.rounds > 0 && t > h.last+3*interval { // the daemon did not run
		s.steady = 0
		r, _ := h.plan(h.last+interval, nil, 0, 0)
		s.commit(r)
	}
	if h.rounds > 0 && t <= h.last && t > h.last-interval {
		return nil // a quick restart
	}
	if s.due(t) {
		dropped = s.seal(t, samples)
	} else {
		var r round
		r, dropped = h.plan(t, samples, s.cfg.MaxSeries, s.cfg.MaxJobSeries)
		s.commit(r)
	}
	s.steady++
	s.expire(t)
	return dropped
}

// due tells whether a round at t belongs into a new block. It does also if the clock was set back.
func (s *Store) due(t int64) bool {
	h := s.head
	return h.rounds > 0 && (t-h.first >= s.cfg.BlockSpan.Milliseconds() || t <= h.last ||
		h.rounds >= maxRounds || s.logBytes >= s.cfg.MaxBytes/headShare)
}

func (s *Store) commit(r round) {
	s.mu.Lock()
	s.head.apply(r)
	s.mu.Unlock()
	s.write(r)
}

// write appends a round to the log. Each record builds on those before it, so after a failure the log stays as it is
// until the next block begins.
func (s *Store) write(r round) {
	if s.log == nil {
		return
	}
	n, err := 0, error(dc.NoSpace)
	if !s.cfg.DiskFull() {
		n, err = s.log.Write(r.encode())
	}
	s.mu.Lock()
	s.logBytes += int64(n)
	s.mu.Unlock()
	if err != nil {
		s.cfg.Log.Warn("recent metrics are kept only in memory", "err", err)
		_ = s.Close()
	}
}

// seal turns the head into a block, and starts a new one with the samples.
func (s *Store) seal(t int64, samples []Sample) (dropped map[string]int) {
	next := newHead()
	r, dropped := next.plan(t, samples, s.cfg.MaxSeries, s.cfg.MaxJobSeries)
	next.apply(r)
	s.mu.Lock()
	s.head.endMissing(next)
	s.mu.Unlock()

	data := encodeBlock(s.head)
	b := Block{First: s.head.first, Last: s.head.last, Bytes: int64(len(data))}
	err := s.writeBlock(b, data)
	s.report("write a block of", err)
	if err != nil {
		s.cfg.Log.Warn("cannot write a block of metrics, so its samples are lost", "err", err)
	}
	s.mu.Lock()
	if err == nil {
		s.blocks = append(slices.DeleteFunc(s.blocks, func(old Block) bool { return old.Name() == b.Name() }), b)
	}
	s.head, s.logBytes = next, 0
	s.mu.Unlock()

	_ = s.Close()
	if err := s.openLog(); err != nil {
		s.cfg.Log.Warn("recent metrics are kept only in memory", "err", err)
	}
	s.write(r)
	return dropped
}

func (s *Store) writeBlock(b Block, data []byte) error {
	if s.cfg.DiskFull() {
		return dc.NoSpace
	}
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(s.path(tempName), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), s.path(b.Name()))
	}
	if err != nil {
		_ = os.Remove(f.Name())
	}
	return err
}

// expire removes the blocks that are too old, and the oldest ones while all take too much space.
func (s *Store) expire(now int64) {
	blocks := s.Blocks()
	excess := s.cfg.MaxBytes/headShare - s.cfg.MaxBytes
	for _, b := range blocks {
		excess += b.Bytes
	}
	for _, b := range blocks {
		if excess > 0 || s.steady > settleRounds && b.Last < now-s.cfg.Retention.Milliseconds() {
			excess -= b.Bytes
			s.remove(b)
		}
	}
}

func (s *Store) remove(b Block) {
	s.mu.Lock()
	s.blocks = slices.DeleteFunc(s.blocks, func(other Block) bool { return other == b })
	s.mu.Unlock()
	err := os.Remove(s.path(b.Name()))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	s.report("remove old blocks of", err)
	if err != nil {
		s.cfg.Log.Warn("cannot remove a block of metrics", "err", err)
	}
}

func (s *Store) report(what string, err error) {
	what += " samples in " + filepath.Base(s.cfg.Dir)
	unattended.LocalState.Report(context.Background(), s.cfg.Log, what, err)
}

// Blocks lists the sealed files, oldest first.
func (s *Store) Blocks() []Block {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.blocks)
}

// Size returns how many series the head has, and how many bytes all files take.
func (s *Store) Size() (series int, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	bytes = s.logBytes
	for _, b := range s.blocks {
		bytes += b.Bytes
	}
	return len(s.head.series), bytes
}

// HasRoomForJobs tells whether the head can take the series of another job.
func (s *Store) HasRoomForJobs() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.head.counts.hasRoomForJobs(s.cfg.MaxSeries)
}

// Select adds the selected samples to a set. It returns the blocks that it has found damaged and removed.
func (s *Store) Select(ctx context.Context, sel Selection, into *Set) (damaged []Block, err error) {
	s.mu.Lock()
	blocks, first, last := slices.Clone(s.blocks), s.head.first, s.head.last
	all := s.head.series // only grows, and labels never change
	s.mu.Unlock()
	if !sel.overlaps(first, last) {
		all = nil
	}
	for _, series := range all {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if !sel.matches(series.labels) {
			continue
		}
		s.mu.Lock()
		chunk := slices.Clone(series.chunk.Bytes())
		last = max(last, s.head.last)
		s.mu.Unlock()
		if err := into.addSelected(sel, series.labels, chunk, first, last); err != nil {
			return nil, err
		}
	}
	for _, b := range blocks {
		if !b.Overlaps(sel) {
			continue
		}
		switch err := s.readBlock(ctx, b, sel, into); {
		case errors.Is(err, dc.Corrupt):
			s.cfg.Log.Warn("a block of metrics is damaged, and is removed", "file", s.path(b.Name()), "err", err)
			s.remove(b)
			damaged = append(damaged, b)
		case err != nil && !errors.Is(err, fs.ErrNotExist): // it may have expired meanwhile
			return nil, err
		}
	}
	return damaged, nil
}

func (s *Store) readBlock(ctx context.Context, b Block, sel Selection, into *Set) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	f, err := os.Open(s.path(b.Name()))
	if err != nil {
		return err
	}
	defer f.Close()
	return ReadBlock(ctx, f, sel, into)
}

// Close closes the log. It does not sync it: a power failure may take the last samples.
func (s *Store) Close() error {
	if s.log == nil {
		return nil
	}
	f := s.log
	s.log = nil
	return f.Close()
}
