package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/dgraph-io/badger/v4"

	"missingos/srv/dc"
	"missingos/storage/segment"
	"missingos/storage/tuple"
)

// A segment is a file of the generation and a row, "!s" log number, that holds its length; docs/design/storage.md#segment-files says why that is
// enough. In snapshots and digests its content follows that row in rows which Badger never sees: the key and the byte where the piece ends, marked segmentPiece.
const (
	segmentPrefix   = "!s"
	segmentKeyBytes = len(segmentPrefix) + 16
	segmentPiece    = 2           // the user meta byte of such a row
	framePoolBytes  = 4 * dc.MiB  // a larger buffer of frames is not used again
	reapAfter       = time.Second // from the drop of a segment to the checkpoint that lets its file go
)

func segmentKey(id segment.ID) []byte {
	key := append(make([]byte, 0, segmentKeyBytes+8), segmentPrefix...)
	return tuple.AppendUint(tuple.AppendUint(key, id.Log), id.Number)
}

// parseSegmentKey reads the key of a segment's row, whose end is 0, or of one of its pieces.
func parseSegmentKey(key []byte) (id segment.ID, end uint64, ok bool) {
	rest, ok := bytes.CutPrefix(key, []byte(segmentPrefix))
	if !ok {
		return id, 0, false
	}
	id.Log, rest, _ = tuple.TakeUint(rest)
	id.Number, rest, ok = tuple.TakeUint(rest)
	end, _, _ = tuple.TakeUint(rest)
	return id, end, ok
}

func segmentLength(row []byte, _ bool) uint64 {
	n, _ := binary.Uvarint(row)
	return n
}

// An appended is frames that wait in an overlay, and the byte of their segment where they begin.
type appended struct {
	at     uint64
	frames []byte
}

// framePool has those that were written: growing a buffer anew for each group of entries cost more than writing it.
var framePool = sync.Pool{New: func() any { return &appended{} }}

func (t *tx) Append(id segment.ID, parts ...[]byte) (lengthBytes uint64) {
	t.wrote = true
	o, key := t.over, segmentKey(id)
	a := o.appended[id]
	if a == nil {
		if o.appended == nil {
			o.appended = map[segment.ID]*appended{}
		}
		a = framePool.Get().(*appended)
		a.at = segmentLength(o.get(key))
		o.appended[id] = a
	}
	before := len(a.frames)
	a.frames = segment.AppendFrame(a.frames, id, a.at+uint64(before), parts...)
	o.frameBytes += len(a.frames) - before
	lengthBytes = a.at + uint64(len(a.frames))
	o.set(key, binary.AppendUvarint(nil, lengthBytes))
	return lengthBytes
}

func (t *tx) DropSegment(id segment.ID) {
	t.wrote = true
	t.over.drop(segmentKey(id))
	t.over.droppedSegments = append(t.over.droppedSegments, id)
}

// ReadSegment gives frames of a segment from byte at on, where one begins: about so many bytes, one frame at least, none at its end. They stay
// valid after the view. rd must be a view's, not a [Tx]. Damage is a *Fault, as with any Reader.
func ReadSegment(rd Reader, id segment.ID, at, aboutBytes uint64) segment.Frames {
	v := rd.(machineView)
	if _, skims := v.segments.(*segment.Skimmer); skims {
		aboutBytes = min(aboutBytes, segment.SkimBytes)
	}
	frames, err := segment.Read(v.segments, id, at, segmentLength(v.base.Get(segmentKey(id))), aboutBytes)
	if err != nil {
		panic(&Fault{err})
	}
	return frames
}

// Skim calls fn with the same view, in which the frames of a [ReadSegment] are valid only until the next, and cost much less.
func Skim(rd Reader, fn func(Reader) error) error {
	v := rd.(machineView)
	if files, ok := v.segments.(*segment.Store); ok {
		skimmer := files.Skim()
		defer skimmer.Close()
		v.segments = skimmer
	}
	return fn(v)
}

// writeSegments comes before the rows of the same overlay are written.
func (g *generation) writeSegments(over *overlay, by dc.Index) error {
	for id, a := range over.appended {
		if err := g.segments.Write(id, a.at, a.frames); err != nil {
			return err
		}
		if a.frames = a.frames[:0]; cap(a.frames) <= framePoolBytes {
			framePool.Put(a)
		}
	}
	over.appended = nil
	for _, id := range over.droppedSegments {
		g.segments.Drop(id, by)
	}
	return nil
}

// findSegments takes over the files that an earlier process left: those that it may not have synced, and those that it did not get to remove.
func (g *generation) findSegments(applied, durable dc.Index) error {
	files, err := g.segments.List()
	r := g.reader(applied)
	defer r.close()
	for id := range files {
		if _, ok := r.Get(segmentKey(id)); !ok {
			g.segments.Drop(id, applied)
		} else if applied > durable {
			g.segments.Unsynced(id)
		}
	}
	return err
}

// pieces yields the content of a segment that comes after key, if that is a key of one.
func (g *generation) pieces(r reader, key []byte, fn func(key []byte, meta byte, value []byte) error) error {
	id, at, ok := parseSegmentKey(key)
	if !ok {
		return nil
	}
	item, there := r.item(segmentKey(id))
	if !there {
		return badger.ErrKeyNotFound
	}
	row, err := item.ValueCopy(nil)
	for end := segmentLength(row, true); err == nil && at < end; {
		var frames segment.Frames
		if frames, err = segment.Read(g.segments.Disk(), id, at, end, chunkBytes); err != nil {
			return &Fault{err}
		}
		at += uint64(len(frames))
		err = fn(tuple.AppendUint(segmentKey(id), at), segmentPiece, frames)
	}
	return err
}

// restorePiece writes what pieces has yielded on another replica.
func restorePiece(files *segment.Store, r physicalRow) error {
	id, end, ok := parseSegmentKey(r.key)
	if !ok || end < uint64(len(r.value)) {
		return dc.Errorf(dc.Corrupt, "", "", "the snapshot stream has a piece of a segment under the key %q", r.key)
	}
	return files.Write(id, end-uint64(len(r.value)), r.value)
}

// noticed reports damage that a read of g has met, and returns err.
func (s *Shard) noticed(g *generation, err error) error {
	if f, ok := errors.AsType[*Fault](err); ok && errors.Is(f.Err, dc.Corrupt) {
		s.mu.Lock()
		current := s.gen == g
		s.mu.Unlock()
		if current {
			s.cfg.Rotten(f.Err)
		}
	}
	return err
}

// reapSoon has the files of g's dropped segments removed, if there are any.
func (s *Shard) reapSoon(g *generation) {
	if len(g.segments.Dropped()) > 0 && s.reaping.CompareAndSwap(false, true) {
		s.reaper.set(reapAfter, s.reap)
	}
}

// reap removes the files that neither a power cut nor a reader can ask for any more.
func (s *Shard) reap() {
	s.reaping.Store(false)
	if s.Checkpoint() != nil {
		return // the shard has failed
	}
	s.mu.Lock()
	g, upTo := s.gen, s.durable.Index
	for pinned := range g.pins {
		upTo = min(upTo, pinned)
	}
	dropped := g.segments.Dropped()
	for _, by := range dropped {
		if by <= upTo {
			g.discarded = max(g.discarded, uint64(by)) // no earlier state can be held from now on
		}
	}
	s.mu.Unlock()
	for id := range dropped {
		if err := g.segments.Remove(id, upTo); err != nil {
			s.cfg.Log.Warn("cannot remove a dropped segment; it stays until the next start", "err", err)
		}
	}
	s.reapSoon(g)
}

// segmentBytes is what the segments take on disk, about.
func (g *generation) segmentBytes() (sum int64) {
	files, _ := g.segments.List()
	for _, size := range files {
		sum += size
	}
	return sum
}
