package segment

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	maxWriters = 64           // files that are kept open for appends
	tailBytes  = 256 * dc.KiB // of each of them are kept in memory, at most
	// More than tailFrameBytes at once are not kept: copying them on every replica costs more than reading them back on one.
	tailFrameBytes = 32 * dc.KiB
	// writeBackBytes is how much is appended before the disk is asked to begin with it: a checkpoint that found gigabytes to write would
	// hold up the fsyncs of the Raft log.
	writeBackBytes = 4 * dc.MiB
)

// A Store is the segment files of one directory, which may hold other files too. It is safe for concurrent use.
type Store struct {
	dir string

	mu       sync.Mutex
	writers  map[ID]*writer
	unsynced map[ID]bool
	dropped  map[ID]dc.Index // by which entry
	kept     *os.File        // of keptID, for reading; may be nil
	keptID   ID
}

// A writer is a file that was appended to lately.
type writer struct {
	file   *os.File
	tail   []byte // its last bytes; only ever appended to, for readers keep parts of it
	tailAt uint64
}

var _ Source = (*Store)(nil)

// NewStore makes the store of a directory. It touches nothing yet.
func NewStore(dir string) *Store {
	return &Store{dir: dir, writers: map[ID]*writer{}, unsynced: map[ID]bool{}, dropped: map[ID]dc.Index{}}
}

func (s *Store) path(id ID) string { return filepath.Join(s.dir, id.String()) }

// List gives the segments that have files, with the sizes of those in bytes.
func (s *Store) List() (map[ID]int64, error) {
	files, err := os.ReadDir(s.dir)
	all := map[ID]int64{}
	for _, f := range files {
		var id ID
		if _, err := fmt.Sscanf(f.Name(), nameFormat, &id.Log, &id.Number); err != nil || id.String() != f.Name() {
			continue
		}
		if info, err := f.Info(); err == nil {
			all[id] = info.Size()
		}
	}
	return all, err
}

// Write puts frames at byte at of a segment, which is made if need be and is not dropped any more. They are in the page cache when it returns.
func (s *Store) Write(id ID, at uint64, frames []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	w, err := s.writerLocked(id)
	if err != nil {
		return err
	}
	s.unsynced[id] = true
	delete(s.dropped, id)
	if _, err := w.file.WriteAt(frames, int64(at)); err != nil {
		return err
	}
	if full := (at + uint64(len(frames))) / writeBackBytes * writeBackBytes; full > at {
		_ = unix.SyncFileRange(int(w.file.Fd()), 0, int64(full), unix.SYNC_FILE_RANGE_WRITE) // a hint; Sync reports what fails
	}
	w.remember(at, frames)
	return nil
}

// remember adds frames to the tail, or begins another. A tail is never moved: each is twice as large as the last, up to tailBytes.
func (w *writer) remember(at uint64, frames []byte) {
	if len(frames) > tailFrameBytes {
		w.tail = nil
		return
	}
	if at != w.tailAt+uint64(len(w.tail)) || len(w.tail)+len(frames) > cap(w.tail) {
		w.tail, w.tailAt = make([]byte, 0, min(tailBytes, 2*max(cap(w.tail), len(frames)))), at
	}
	w.tail = append(w.tail, frames...)
}

func (s *Store) writerLocked(id ID) (*writer, error) {
	if w := s.writers[id]; w != nil {
		return w, nil
	}
	for other := range s.writers {
		if other.Log == id.Log || len(s.writers) >= maxWriters {
			if err := s.closeLocked(other); err != nil {
				return nil, err
			}
		}
	}
	f, err := os.OpenFile(s.path(id), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	s.writers[id] = &writer{file: f}
	return s.writers[id], nil
}

func (s *Store) closeLocked(id ID) error {
	w := s.writers[id]
	if w == nil {
		return nil
	}
	delete(s.writers, id)
	return w.file.Close()
}

// Bytes implements [Source]. dc.Corrupt if the file is gone, too short, or unreadable on the medium.
func (s *Store) Bytes(id ID, at, n uint64) ([]byte, error) {
	if b := s.remembered(id, at, n); b != nil {
		return b, nil
	}
	f, err := s.open(id)
	if err != nil {
		return nil, readError(err, id, at, n)
	}
	defer f.Close()
	b := make([]byte, n)
	_, err = f.ReadAt(b, int64(at))
	return b, readError(err, id, at, n)
}

// open leaves reading ahead to the kernel, which takes large pages for it. Asked for a range (FADV_WILLNEED) it takes small ones, at three times the cost.
func (s *Store) open(id ID) (*os.File, error) {
	f, err := os.Open(s.path(id))
	if err == nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_SEQUENTIAL) // a hint
	}
	return f, err
}

func readError(err error, id ID, at, n uint64) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, io.EOF) || errors.Is(err, unix.EIO) {
		return dc.Errorf(dc.Corrupt, "read segment", id.String(), "bytes %d to %d are not there: %v", at, at+n, err)
	}
	return err
}

// Disk is the same files without what is kept of them in memory, for those who look for damage.
func (s *Store) Disk() Source { return &Store{dir: s.dir} }

func (s *Store) remembered(id ID, at, n uint64) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.writers[id]; w != nil && at >= w.tailAt && at+n <= w.tailAt+uint64(len(w.tail)) {
		return w.tail[at-w.tailAt:][:n:n]
	}
	return nil
}

// Unsynced has the next Sync cover a segment that an earlier process wrote.
func (s *Store) Unsynced(id ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsynced[id] = true
}

// Sync hands the files that were written since the last call to sync. The directory is the caller's to sync.
func (s *Store) Sync(sync func(path string) error) error {
	s.mu.Lock()
	ids := slices.Collect(maps.Keys(s.unsynced))
	clear(s.unsynced)
	s.mu.Unlock()
	for _, id := range ids {
		if err := sync(s.path(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Drop notes that the states from entry by on do not have a segment.
func (s *Store) Drop(id ID, by dc.Index) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped[id] = by
}

// Dropped gives the segments that wait to be removed, with the entries that dropped them.
func (s *Store) Dropped() map[ID]dc.Index {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.dropped)
}

// Remove deletes the file of a segment, if that is dropped by entry upTo or before.
func (s *Store) Remove(id ID, upTo dc.Index) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if by, ok := s.dropped[id]; !ok || by > upTo {
		return nil
	}
	delete(s.dropped, id)
	delete(s.unsynced, id)
	s.closeKeptLocked() // or its room might not come back
	return errors.Join(s.closeLocked(id), os.RemoveAll(s.path(id)))
}

// Close gives descriptors and memory back. The store may be used again.
func (s *Store) Close() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeKeptLocked()
	for id := range s.writers {
		err = errors.Join(err, s.closeLocked(id))
	}
	return err
}
