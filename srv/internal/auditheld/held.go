// Package auditheld keeps the copies that other nodes could not write of their audits, on a full member's drive, until
// /dc/data takes them (docs/design/log.md#the-audit).
//
// The files have the names and the bytes that their node would give them in /dc/data. So it does no harm if that node
// and several members write the same one.
package auditheld

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/fsync"
	"missingos/srv/segment"
)

const (
	// What a member holds for one node, and for all. Beyond that Put fails, and the node asks another member.
	maxNodeBytes = 32 << 20
	maxBytes     = 256 << 20
	// fileCost is added for each file, which bounds their number.
	fileCost = 4 << 10
)

// A Store is safe for concurrent use.
type Store struct {
	dir   string
	space func(bytes uint64) error
	added chan struct{}

	mu    sync.Mutex
	sizes map[held]int64
	costs map[string]int64 // by node
	cost  int64
}

// A held is a file of a Store.
type held struct {
	node string
	segment.File
}

// Open finds what an earlier daemon has held. It cannot fail, because the daemon must run without it: what cannot be
// listed is left for the next start. space tells whether the drive has room for more bytes.
func Open(dir string, space func(bytes uint64) error) *Store {
	s := &Store{
		dir: dir, space: space, added: make(chan struct{}, 1), sizes: map[held]int64{}, costs: map[string]int64{},
	}
	nodes, _ := os.ReadDir(dir)
	for _, node := range nodes {
		entries, _ := os.ReadDir(filepath.Join(dir, node.Name()))
		for _, e := range entries {
			f, isCopy := segment.ParseCopyName(e.Name())
			info, err := e.Info()
			if isCopy && err == nil {
				s.growLocked(held{node.Name(), f}, info.Size())
			}
		}
	}
	return s
}

// Added is woken when there is something new to flush.
func (s *Store) Added() <-chan struct{} { return s.added }

// Put stores a piece of a node's copy, unless bytes before it are missing. It returns how many bytes of the copy are
// durable. f must come from [segment.ParseCopyName].
func (s *Store) Put(node string, f segment.File, off int64, piece []byte) (size int64, _ error) {
	if !isName(node) || !isName(f.CopyName()) || off < 0 || f.Size < 0 {
		return 0, dc.Errorf(dc.Invalid, "hold", "", "the name or the offset is not that of a copy of the audit")
	}
	h := held{node, f}
	size, err := s.write(h, off, piece)
	if err != nil || size == 0 {
		return 0, dc.Wrap(err, "hold", s.path(h))
	}
	for _, path := range []string{s.path(h), filepath.Join(s.dir, node), s.dir, filepath.Dir(s.dir)} {
		err := fsync.Path(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // else it has been flushed meanwhile
			return 0, dc.Wrap(err, "hold", path)
		}
	}
	if f.Size > 0 && size >= f.Size {
		s.dropTailOf(h)
	}
	return size, nil
}

func isName(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= dc.MaxNameBytes &&
		!strings.ContainsAny(name, "/\x00")
}

func (s *Store) path(h held) string { return filepath.Join(s.dir, h.node, h.CopyName()) }

// write appends what the file lacks of a piece, and returns its size.
func (s *Store) write(h held, off int64, piece []byte) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	size, exists := s.sizes[h]
	if off > size || off+int64(len(piece)) <= size {
		return size, nil
	}
	piece = piece[size-off:]
	cost := int64(len(piece))
	if !exists {
		cost += fileCost
	}
	if s.costs[h.node]+cost > maxNodeBytes || s.cost+cost > maxBytes {
		return 0, dc.Errorf(dc.NoSpace, "", "", "this member holds as much of other nodes' audits as it may")
	}
	if err := s.space(uint64(cost)); err != nil {
		return 0, err
	}
	if err := os.MkdirAll(filepath.Join(s.dir, h.node), 0o700); err != nil {
		return 0, err
	}
	f, err := os.OpenFile(s.path(h), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return 0, err
	}
	n, err := f.WriteAt(piece, size)
	s.growLocked(h, int64(n))
	return s.sizes[h], cmp.Or(err, f.Close())
}

func (s *Store) growLocked(h held, bytes int64) {
	cost := bytes
	if _, exists := s.sizes[h]; !exists {
		cost += fileCost
	}
	s.sizes[h] += bytes
	s.costs[h.node] += cost
	s.cost += cost
	chans.Wake(s.added)
}

// dropTailOf frees the room of the tail that a complete segment replaces.
func (s *Store) dropTailOf(sealed held) {
	for h, size := range s.list() {
		if h.node == sealed.node && h.Size == 0 && strings.HasPrefix(sealed.Name, h.Name) {
			_ = s.remove(h, size) // Flush will try again
		}
	}
}

func (s *Store) list() map[held]int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.sizes)
}

// remove leaves a file that no longer has that size.
func (s *Store) remove(h held, size int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now, exists := s.sizes[h]; !exists || now != size {
		return nil
	}
	err := os.Remove(s.path(h))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	delete(s.sizes, h)
	s.cost -= size + fileCost
	s.costs[h.node] -= size + fileCost
	if s.costs[h.node] == 0 {
		delete(s.costs, h.node)
		_ = os.Remove(filepath.Join(s.dir, h.node)) // an empty directory does no harm
	}
	return nil
}

// Flush writes the files to the archive, and removes them. It does not touch the archive if there are none.
func (s *Store) Flush(ctx context.Context, to *segment.Archive) (failure error) {
	complete := map[string][]segment.File{}
	for h, size := range s.list() {
		var err error
		if _, listed := complete[h.node]; !listed {
			complete[h.node], err = to.List(ctx, h.node)
		}
		replaces := func(c segment.File) bool { return strings.HasPrefix(c.Name, h.Name) }
		if err == nil && !slices.ContainsFunc(complete[h.node], replaces) {
			err = s.copy(ctx, to, h)
		}
		if err == nil {
			err = s.remove(h, size)
		}
		failure = cmp.Or(failure, err)
		if ctx.Err() != nil || errors.Is(err, dc.Unavailable) { // any other error may be that of one file
			return cmp.Or(failure, ctx.Err())
		}
	}
	return failure
}

// copy writes in order, as a node does with its own files, so a copy that has its full size has no gap.
func (s *Store) copy(ctx context.Context, to *segment.Archive, h held) error {
	content, err := os.ReadFile(s.path(h))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var off int64
	for piece := range slices.Chunk(content, dc.MaxBlockBytes) {
		if err := to.WriteCopy(ctx, h.node, h.File, piece, off); err != nil {
			return err
		}
		off += int64(len(piece))
	}
	return nil
}
