package block

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/reserve"
)

const (
	maxBlock   = dc.MaxBlockBytes
	syncEvery  = time.Second
	spaceFresh = 100 * time.Millisecond
)

// Config says where and how a store keeps blocks.
type Config struct {
	Dir  string    // is made if missing; nothing else may use it
	Node dc.NodeID // goes into the ids this node gives to blocks
	// SegmentBytes is when a segment is sealed. Default 1 GiB.
	SegmentBytes int64
	// MaxBytes bounds what the records may take; 0 is no bound but the disk's.
	MaxBytes int64
	// ReserveBytes is left free on the disk. Default: 5% of it.
	ReserveBytes int64
	// HeadroomBytes is the part of ReserveBytes that is there for blocks with a file.Reserve. Those may also exceed
	// MaxBytes. It has a default only if ReserveBytes has.
	HeadroomBytes int64
	// Full, if set, tells whether to refuse new blocks whatever space is free. It must not block.
	Full func() bool
	// CachedBytes, if set, is space on the disk that is given up as blocks need it. It must not block.
	CachedBytes func() int64
	// Compress tells whether blocks may be compressed now. Once one is, no version before 0.10.0 opens the store. Default: never.
	Compress func() bool
	// Fatal is called once when an fsync or the directory fails. Default: only log.
	Fatal func(error)
	Log   *slog.Logger

	further bool // the store is not in the node's directory, and gives out no ids

	fdatasync func(fd int) error   // of segments; tests watch it
	fsync     func(*os.File) error // of the index files and the directory
	maxOpen   int                  // replaces maxOpenSegments
	available func(*os.File) int64 // replaces availableBytes

	writeMark func(*segmentFile, []byte, int64) (int, error) // of a deletion
}

// Stats tells what a store holds and what it has room for.
type Stats struct {
	Blocks int
	Bytes  int64 // taken by records
	Free   int64 // that may still be written
	Total  int64 // Free and everything written
	// DisksAway is how many disks of a [Set] do not work. Their blocks are not counted.
	DisksAway int
	// ForRepair and ForShrink are as in file.Store.
	ForRepair, ForShrink int64
}

// Store keeps blocks. It is safe for concurrent use.
type Store struct {
	cfg     Config
	boot    uint32
	salt    uint64
	seq     atomic.Uint64
	written atomic.Uint64 // puts finished
	stop    context.CancelFunc
	running sync.WaitGroup
	files   fileCache

	decoded [maxDecoded]decoded

	onBtrfs  bool
	extentMu sync.Mutex // held there while a record is written

	markMu sync.Mutex
	marked atomic.Bool // the identity says that records may be compressed
	// finalized is under markMu. See RefuseOlder.
	finalized bool

	growMu      sync.Mutex // held while a segment is created
	lastSegment uint32     // the highest number that a file or the stored index has

	checkpointMu sync.Mutex
	journal      journalTail
	storedEnds   segmentEnds // as INDEX and the journal have them
	unfreed      unfreed

	syncMu sync.Mutex
	synced uint64 // puts made durable

	mu       sync.Mutex
	failed   error
	index    *index
	segments map[uint32]*segment
	active   *segment
	// unsynced has the active segment, and sealed ones until their last record is synced. Their files stay open, or
	// the kernel could forget that it failed to write them.
	unsynced []*segment
	bytes    int64 // taken by live records
	size     int64 // of the disk
	free     int64 // of the disk, as of freeAt
	freeAt   time.Time

	inodes, freeInodes uint64 // of the disk; under mu

	// These are under mu too.
	changes      []entry   // since the last checkpoint
	deletedAt    time.Time // of the first deletion among them
	sinceJournal backlog
	sinceIndex   backlog
	badIndex     bool // INDEX is damaged or unsorted
}

// A place is where a block's record lies.
type place struct {
	segment uint32
	page    uint32 // offset / align
	shape
}

func (p place) offset() int64 { return int64(p.page) * align }

type segment struct {
	number  uint32
	f       *segmentFile
	end     int64          // where the next record goes
	blocks  int            // in the index
	writing map[int64]bool // offsets of records being written
	dirty   bool
	punched []gap // that may still look like data; under checkpointMu
}

// Open opens or makes the store in cfg.Dir and starts its background sync. It reads what was written since the last
// checkpoint, 256 MiB at most after a crash.
func Open(cfg Config) (*Store, error) {
	if cfg.SegmentBytes == 0 {
		cfg.SegmentBytes = dc.GiB
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Compress == nil {
		cfg.Compress = func() bool { return false }
	}
	if cfg.Fatal == nil {
		cfg.Fatal = func(error) {}
	}
	if cfg.fdatasync == nil {
		cfg.fdatasync = unix.Fdatasync
	}
	if cfg.fsync == nil {
		cfg.fsync = (*os.File).Sync
	}
	if cfg.available == nil {
		cfg.available = availableBytes
	}
	if cfg.writeMark == nil {
		cfg.writeMark = (*segmentFile).WriteAt
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, dc.Wrap(err, "block.open", cfg.Dir)
	}
	dir, err := os.OpenRoot(cfg.Dir)
	if err != nil {
		return nil, dc.Wrap(err, "block.open", cfg.Dir)
	}
	s := &Store{
		cfg: cfg, segments: map[uint32]*segment{}, onBtrfs: isBtrfs(cfg.Dir),
		files: fileCache{dir: dir, limit: cmp.Or(cfg.maxOpen, maxOpenSegments), open: map[*segmentFile]bool{}},
	}
	if err := s.load(); err != nil {
		_ = s.files.close()
		return nil, dc.Wrap(err, "block.open", cfg.Dir)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.stop = cancel
	due := make(chan struct{}, 1)
	s.running.Go(func() { s.background(ctx, due) })
	s.running.Go(func() { s.keepIndex(ctx, due) })
	return s, nil
}

// Close syncs, writes a checkpoint and closes the files. The store must not be used by then.
func (s *Store) Close() error {
	s.stop()
	s.running.Wait()
	// INDEX is rewritten, because an older release, which reads no journal, may come next.
	return errors.Join(s.checkpoint(true), s.files.close())
}

// NewID gives the id for a block that this node is about to write somewhere; it is unique for ever.
func (s *Store) NewID() file.BlockID {
	return file.BlockID{Node: uint32(s.cfg.Node), Boot: s.boot, Seq: s.seq.Add(1)}
}

// Put stores data, 1 byte to dc.MaxBlockBytes, under id; ino is the inode it is written for. An intact copy is left
// as it is.
// It returns when other calls can read the block; [Store.Sync] makes it durable. dc.NoSpace when the disk or the bound is full.
func (s *Store) Put(id file.BlockID, ino file.Ino, data []byte) error {
	return s.PutOwn(id, ino, data, file.Sum(0, data))
}

// PutOwn is [Store.Put] for a caller that has just made the sums of data itself.
func (s *Store) PutOwn(id file.BlockID, ino file.Ino, data []byte, sums file.Sums) error {
	return s.PutBlock(file.BlockPut{Block: id, Ino: ino, Data: data, Sums: sums})
}

// PutSummed is [Store.Put] of data that has come a way: sums are its writer's. dc.Corrupt if they do not match.
func (s *Store) PutSummed(id file.BlockID, ino file.Ino, data []byte, sums file.Sums) error {
	return s.PutBlock(file.BlockPut{Block: id, Ino: ino, Data: data, Sums: sums, Verify: true})
}

// PutBlock is [Store.Put] with options.
func (s *Store) PutBlock(b file.BlockPut) error {
	op, id, ino, data, sums, replace := "block.put", b.Block, b.Ino, b.Data, b.Sums, b.Replace
	if replace {
		op = "block.replace"
	}
	if b.Verify && !sums.Match(0, data) {
		return dc.Errorf(dc.Corrupt, op, id.String(), "node %s received other bytes than were sent", s.cfg.Node)
	}
	if len(sums) == 0 {
		sums = file.Sum(0, data)
	}
	if len(data) == 0 || len(data) > maxBlock {
		return dc.Errorf(dc.Invalid, op, id.String(), "invalid block size of %d bytes: it must be 1 to %d",
			len(data), maxBlock)
	}
	if _, listed := s.Size(id); listed && !replace { // after a crash the index may list a deleted block
		err := s.Verify(id)
		if replace = errors.Is(err, dc.Corrupt); !replace && !errors.Is(err, dc.NotFound) {
			return err
		}
	}
	h := header{
		magic: magicLive, salt: s.salt, shape: shape{bytes: uint32(len(data))}, id: id, ino: uint64(ino), stampMS: time.Now().UnixMilli(), sums: sums,
	}
	if h.room() > align && !b.Uncompressed && s.cfg.Compress() && promising(data) {
		buf := Borrow(compressRoom(len(data)))
		defer GiveBack(buf)
		if small, table := compress(data, *buf); table != nil && s.markCompressed() {
			data, h.table, h.compressed = small, table, uint32(len(small))
		}
	}
	seg, err := s.reserve(op, &h, replace, b.Reserve)
	if err != nil || seg == nil {
		return err
	}
	return s.settle(op, &h, seg, s.write(seg, &h, data), replace)
}

// reserve finds room for a record and notes that it is being written; no segment means that the block is there already, and is not to be replaced.
func (s *Store) reserve(op string, h *header, replace bool, r file.Reserve) (*segment, error) {
	need := h.room()
	s.measure()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.freeLocked(r) < need { // space may have been freed since, as when an image has not fitted
		s.freeAt = time.Time{}
		s.mu.Unlock()
		s.measure()
		s.mu.Lock()
	}
	for {
		if s.failed != nil {
			return nil, s.failed
		}
		if _, ok := s.index.get(h.id); ok && !replace {
			return nil, nil
		}
		if free := s.freeLocked(r); free < need {
			return nil, dc.Errorf(dc.NoSpace, op, h.id.String(),
				"node %s has no space for %d more bytes (%d free above its reserve)", s.cfg.Node, need, max(free, 0))
		}
		last := s.active
		if last != nil && (last.end+need <= s.cfg.SegmentBytes || last.end == 0) {
			break
		}
		s.mu.Unlock()
		err := s.newSegment(last)
		s.mu.Lock()
		if err != nil {
			return nil, dc.Errorf(diskKind(err), op, h.id.String(), "%w", err)
		}
	}
	seg := s.active
	h.segment, h.offset = seg.number, seg.end
	seg.end += need
	seg.writing[h.offset] = true
	s.bytes += need
	s.free -= need
	return seg, nil
}

// settle notes how writing a record went.
func (s *Store) settle(op string, h *header, seg *segment, err error, replace bool) error {
	var exchangeErr error // the new record is in the index all the same
	if err == nil && replace {
		exchangeErr = s.exchange(h, seg)
	} else if err == nil && !s.enter(h, seg) {
		// Two puts of one block at once, as when a writer passes a slow chain by. Nothing else would ever give the second's room back.
		_ = s.erase(seg, h.place(), false) // the block is here, whatever comes of that
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(seg.writing, h.offset)
	if err != nil {
		s.bytes -= h.room()
		s.freeAt = time.Time{}
		return dc.Errorf(diskKind(err), op, h.id.String(), "%w", err)
	}
	return exchangeErr
}

// enter puts a record that has been written into the index, unless its block is there by now.
func (s *Store) enter(h *header, seg *segment) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	seg.dirty = true
	if _, twice := s.index.get(h.id); twice {
		s.bytes -= h.room()
		return false
	}
	seg.blocks++
	s.changeLocked(entry{h.id, h.place()})
	s.written.Add(1)
	return true
}

func diskKind(err error) dc.Kind {
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return dc.NoSpace
	}
	return dc.Internal
}

// measure asks the filesystem for its free space, unless that was done a moment ago.
func (s *Store) measure() {
	s.mu.Lock()
	fresh := time.Since(s.freeAt) <= spaceFresh
	s.mu.Unlock()
	var cached int64
	if s.cfg.CachedBytes != nil {
		cached = s.cfg.CachedBytes()
	}
	var st unix.Statfs_t
	if fresh || unix.Statfs(s.cfg.Dir, &st) != nil {
		return
	}
	size := int64(st.Blocks) * st.Bsize
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size, s.inodes, s.freeInodes, s.freeAt = size, st.Files, min(st.Ffree, st.Files), time.Now()
	s.free = int64(st.Bavail)*st.Bsize + cached - cmp.Or(s.cfg.ReserveBytes, reserve.OfStore(size))
}

// freeLocked is how many bytes may still be written, as last measured.
func (s *Store) freeLocked(r file.Reserve) int64 {
	if s.cfg.Full != nil && s.cfg.Full() {
		return 0
	}
	headroom := s.cfg.HeadroomBytes
	if s.cfg.ReserveBytes == 0 {
		headroom = reserve.Headroom(reserve.OfStore(s.size))
	}
	intoHeadroom, beyondLimit := reserve.Allowance(r, headroom, s.cfg.MaxBytes)
	if s.cfg.MaxBytes > 0 {
		return min(s.free+intoHeadroom-beyondLimit, s.cfg.MaxBytes-s.bytes) + beyondLimit
	}
	return s.free + intoHeadroom
}

// forget drops a block from the index whose record turned out to be deleted.
func (s *Store) forget(id file.BlockID, p place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now, _ := s.index.get(id); now == p {
		s.dropLocked(id, p)
	}
}

// dropLocked takes a block out of the index, and returns its segment.
func (s *Store) dropLocked(id file.BlockID, p place) *segment {
	s.changeLocked(entry{id: id})
	if s.deletedAt.IsZero() {
		s.deletedAt = time.Now()
	}
	seg := s.segments[p.segment]
	seg.blocks--
	s.bytes -= p.room()
	s.freeAt = time.Time{}
	return seg
}

// retireLocked forgets a segment if it is sealed and empty. The caller then removes its file.
func (s *Store) retireLocked(seg *segment) bool {
	empty := seg.blocks == 0 && seg != s.active && len(seg.writing) == 0
	if empty {
		delete(s.segments, seg.number)
	}
	return empty
}

func (s *Store) find(id file.BlockID) (place, *segment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, ok := s.index.get(id)
	if !ok {
		return p, nil
	}
	return p, s.segments[p.segment]
}

// newSegment creates the segment that follows last, unless another call has.
func (s *Store) newSegment(last *segment) error {
	s.growMu.Lock()
	defer s.growMu.Unlock()
	if s.active != last { // it is written under both locks
		return nil
	}
	n := s.lastSegment + 1
	f := s.files.segment(n)
	if _, err := f.acquire(os.O_CREATE | os.O_EXCL); err != nil {
		return err
	}
	if err := s.syncDir(); err != nil {
		return errors.Join(err, f.remove())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active = &segment{number: n, f: f, writing: map[int64]bool{}}
	s.segments[n], s.unsynced, s.lastSegment = s.active, append(s.unsynced, s.active), n
	return nil
}
