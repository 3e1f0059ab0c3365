package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/fsync"
	"missingos/srv/segment"
)

const (
	blockBytes   = 512 << 10 // of encoded lines
	journalBytes = 8 << 20
	segmentBytes = 16 << 20
	// segmentsKept is the least number of segments that the retention's bytes are divided into.
	segmentsKept = 8

	journalName = "journal"
	openSuffix  = ".open"
)

// Config says where and how much a Store keeps. All exported fields are required.
type Config struct {
	Dir       string
	Now       func() time.Time
	Retention func() segment.Retention
	// Agreed tells whether Now is the time of the cluster, and not just that of this machine.
	Agreed func() bool
	// Space returns an error if the disk cannot spare so many bytes.
	Space func(bytes uint64) error
	// Sealed is told that there is a new sealed segment. It must not block.
	Sealed func()
	// Removed, if set, is told the outcome of deleting old segments. It must not block.
	Removed func(error)

	blockBytes int // smaller in tests
}

// A Store is the log of one node. It is safe for concurrent use. It starts no goroutine and logs nothing.
type Store struct {
	codecs
	cfg        Config
	fresh      bool
	unread     error // why Open could not read a file; nothing is stored then
	opened     time.Time
	lastAtOpen int64 // key

	writing     sync.Mutex // held while files are changed
	closed      bool
	journal     *os.File     // nil until it could be opened
	journalSize atomic.Int64 // Unsealed reads it without the lock
	journalBase int64        // its size when it was begun, with the marks
	file        *os.File     // of the open segment, if there is one
	fileSize    int64
	frame       []byte

	mu       sync.Mutex // these fields change only under both locks
	sealed   []*segmentFile
	files    []segment.File // describes sealed
	current  *segmentFile   // the open segment
	head     summary
	lines    []byte // of the head; only appended to
	last     int64  // key
	deleted  int64  // the highest key that retention has removed
	marks    map[string]string
	appended chan struct{} // closed by the next append; nil while nobody waits, which needs only mu
}

// Fresh tells whether Open found no journal, and so no marks.
func (s *Store) Fresh() bool { return s.fresh }

// Append stamps the lines with the time and stores them with the batch's marks. When it returns they can be read, and
// survive a crash of the daemon. They survive a loss of power after Sync, or once the kernel has written them.
func (s *Store) Append(b *Batch) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if err := s.prepare(b.Bytes()); err != nil {
		return err
	}
	now := s.cfg.Now().UnixNano()
	e := encoder{buf: appendMarks(s.frame[:0], b.Marks)}
	linesAt, start := len(e.buf), 0
	l := Line{Key: max(s.last+1, min(now, s.Now().UnixNano())), Time: now, Origin: b.Origin}
	for _, entry := range b.entries {
		l.Level, l.Text, start = entry.level, b.text[start:entry.end], entry.end
		e.add(&l)
		l.Key++
	}
	payload := e.buf
	whole := appendFrame(payload, payload)
	if s.frame = whole; cap(whole) > blockBytes {
		s.frame = nil
	}
	if _, err := s.journal.WriteAt(whole[len(payload):], s.journalSize.Load()); err != nil {
		return err
	}
	s.journalSize.Add(int64(len(whole) - len(payload)))
	s.publish(b.Marks, payload[linesAt:])
	return nil
}

// prepare makes room for a batch. Doing that first keeps the head and the journal bounded while the disk fails.
func (s *Store) prepare(bytes int) error {
	if s.closed {
		return dc.Errorf(dc.Unavailable, "", "", "the daemon is stopping")
	}
	if err := cmp.Or(s.unread, s.cfg.Space(uint64(bytes))); err != nil {
		return err
	}
	keep := s.cfg.Retention().Bytes
	if keep == 0 {
		keep = segmentsKept * segmentBytes
	}
	if len(s.lines) >= s.cfg.blockBytes {
		if err := s.flush(); err != nil {
			return err
		}
	}
	switch {
	case s.fileSize >= min(segmentBytes, keep/segmentsKept):
		return s.seal()
	case s.journal == nil || s.journalSize.Load()-s.journalBase >= min(journalBytes, keep/segmentsKept):
		return s.rotate()
	}
	return nil
}

func (s *Store) publish(marks map[string]string, lines []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.marks, marks)
	s.lines = append(s.lines, lines...)
	s.head.include(lines)
	s.last = max(s.last, s.head.Last)
	if s.appended != nil && len(lines) > 0 {
		close(s.appended)
		s.appended = nil
	}
}

// flush turns the head into a block. The journal keeps its lines until the segment has been synced.
func (s *Store) flush() (err error) {
	if len(s.lines) == 0 {
		return nil
	}
	seg, block := s.current, s.head
	if seg == nil {
		seg = s.newOpen(block.First)
		if s.file, err = os.OpenFile(s.path(seg.file.Name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600); err != nil {
			return err
		}
	}
	if _, err := s.file.WriteAt(s.encodeBlock(&block, s.lines, s.fileSize), s.fileSize); err != nil {
		if s.current == nil {
			s.file.Close()
			s.file = nil
		}
		return err
	}
	s.fileSize = block.end()
	s.mu.Lock()
	defer s.mu.Unlock()
	seg.mu.Lock()
	defer seg.mu.Unlock()
	seg.blocks = append(seg.blocks, block)
	seg.last.Store(block.Last)
	next := []byte(nil)
	if len(s.lines) >= s.cfg.blockBytes { // more is likely to come
		next = make([]byte, 0, s.cfg.blockBytes*5/4)
	}
	s.current, s.head, s.lines = seg, summary{}, next
	return nil
}

func (s *Store) newOpen(first int64) *segmentFile {
	name := fmt.Sprintf("%016x%s", first, openSuffix)
	return &segmentFile{first: first, open: s.openFile, file: segment.File{Name: name}, loaded: true}
}

// rotate replaces the journal by one that holds only the marks and the head.
func (s *Store) rotate() error {
	if s.file != nil {
		if err := cmp.Or(s.file.Sync(), fsync.Path(s.cfg.Dir)); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(s.path(journalName+".tmp"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	frame := appendFrame(nil, append(appendMarks(nil, s.marks), s.lines...))
	if _, err = f.Write(frame); err == nil && s.journalSize.Load() > 0 { // there is something to lose
		err = f.Sync()
	}
	if err == nil {
		err = os.Rename(f.Name(), s.path(journalName))
	}
	if err != nil {
		f.Close()
		return err
	}
	s.journal.Close()
	s.journal, s.journalBase = f, int64(len(frame))
	s.journalSize.Store(s.journalBase)
	return nil
}

// Seal ends the open segment, with all lines so far, so that it can be copied. It does nothing if there are none.
func (s *Store) Seal() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.closed || s.current == nil && len(s.lines) == 0 {
		return nil
	}
	if err := cmp.Or(s.unread, s.cfg.Space(blockBytes)); err != nil {
		return err
	}
	return s.seal()
}

func (s *Store) seal() error {
	if err := s.flush(); err != nil {
		return err
	}
	seg := s.current
	index := encodeIndex(seg.blocks, s.fileSize)
	last := seg.last.Load()
	file := segment.File{
		Name: fmt.Sprintf(sealedName, seg.first, last), Size: s.fileSize + int64(len(index)), End: time.Unix(0, last),
	}
	_, err := s.file.WriteAt(index, s.fileSize)
	if err = cmp.Or(err, s.file.Truncate(file.Size), s.file.Sync()); err != nil {
		return err
	}
	seg.mu.Lock()
	if err = os.Rename(s.path(seg.file.Name), s.path(file.Name)); err == nil {
		seg.file = file
	}
	if seg.mu.Unlock(); err != nil && !errors.Is(err, os.ErrNotExist) { // a file that somebody has removed is given up
		return err
	}
	s.file.Close()
	s.file, s.fileSize = nil, 0
	s.mu.Lock()
	s.sealed, s.files, s.current = append(s.sealed, seg), append(s.files, file), nil
	s.mu.Unlock()
	s.expire()
	s.cfg.Sealed()
	if err := fsync.Path(s.cfg.Dir); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return s.rotate()
}

// Expire deletes the sealed segments that retention does not keep.
func (s *Store) Expire() {
	s.writing.Lock()
	defer s.writing.Unlock()
	if !s.closed {
		s.expire()
	}
}

func (s *Store) expire() {
	keep, bytes, old := s.cfg.Retention(), int64(0), 0
	for _, f := range s.files {
		bytes += f.Size
	}
	// The journal and the open segment count with the most that they can grow to.
	room := keep.Bytes - min(journalBytes, keep.Bytes/segmentsKept) - min(segmentBytes, keep.Bytes/segmentsKept)
	floor := Floor(keep, s.Now())
	for ; old < len(s.files) && (keep.Bytes > 0 && bytes > room || s.sealed[old].last.Load() <= floor); old++ {
		bytes -= s.files[old].Size
	}
	if old == 0 {
		return
	}
	doomed := s.files[:old]
	s.mu.Lock()
	s.deleted = s.sealed[old-1].last.Load()
	s.sealed, s.files = slices.Clone(s.sealed[old:]), slices.Clone(s.files[old:])
	s.mu.Unlock()
	var failed error
	for _, f := range doomed {
		if err := os.Remove(s.path(f.Name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			failed = err // what stays is found again at the next start
		}
	}
	if s.cfg.Removed != nil {
		s.cfg.Removed(failed)
	}
}

// Floor is the key up to which lines are too old to be shown.
func Floor(keep segment.Retention, now time.Time) int64 {
	if keep.Age == 0 {
		return 0
	}
	return max(0, now.Add(-keep.Age).UnixNano())
}

// Sync returns when all lines so far are on the disk.
func (s *Store) Sync() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.closed || s.journal == nil {
		return nil
	}
	return cmp.Or(s.journal.Sync(), fsync.Path(s.cfg.Dir))
}

// Close leaves the head in the journal.
func (s *Store) Close() {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.closed = true
	s.journal.Close()
	s.file.Close()
}

// Snapshot returns the lines that there are now.
func (s *Store) Snapshot() *Snapshot {
	floor := Floor(s.cfg.Retention(), s.Now())
	s.mu.Lock()
	defer s.mu.Unlock()
	v := &Snapshot{codecs: s.codecs, Last: s.last, deleted: s.deleted, head: s.head, lines: s.lines}
	v.head.Shares, v.segments = slices.Clone(s.head.Shares), slices.Clone(s.sealed)
	if s.current != nil {
		v.segments = append(v.segments, s.current)
	}
	v.segments = slices.DeleteFunc(v.segments, func(seg *segmentFile) bool { return seg.gone.Load() })
	first := s.head.First
	if len(v.segments) > 0 {
		first = v.segments[0].first
	}
	v.Floor = max(floor, s.deleted, first-1)
	return v
}

// Appended returns a channel that is closed once there is a line whose key is above after.
func (s *Store) Appended(after int64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last > after {
		done := make(chan struct{})
		close(done)
		return done
	}
	if s.appended == nil {
		s.appended = make(chan struct{})
	}
	return s.appended
}

// Sealed lists the sealed segments, oldest first. The caller must not change the list.
func (s *Store) Sealed() []segment.File {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clip(s.files)
}

// Unsealed describes the lines that are in no sealed segment.
type Unsealed struct {
	First  int64 // the oldest key; 0 if there are none
	Bytes  int64 // of the journal and the open segment
	Others bool  // some are not the daemon's
}

// Unsealed does not block.
func (s *Store) Unsealed() Unsealed {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := Unsealed{First: s.head.First, Bytes: s.journalSize.Load(), Others: s.head.Others}
	if s.current != nil {
		blocks := s.current.blocks
		u.First, u.Bytes = s.current.first, u.Bytes+blocks[len(blocks)-1].end()
		u.Others = u.Others || slices.ContainsFunc(blocks, func(b summary) bool { return b.Others })
	}
	return u
}

// Mark returns the value that was last stored under a name, or "".
func (s *Store) Mark(name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.marks[name]
}

// KeepMarks forgets all marks but those for which keep returns true. They may be back after a restart.
func (s *Store) KeepMarks(keep func(name string) bool) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.marks, func(name, _ string) bool { return !keep(name) })
}

func (s *Store) path(name string) string { return filepath.Join(s.cfg.Dir, name) }

func (s *Store) openFile(_ context.Context, f segment.File) (io.ReaderAt, error) {
	file, err := os.Open(s.path(f.Name))
	if err != nil {
		return nil, err
	}
	return file, nil
}
