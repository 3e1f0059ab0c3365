package lock_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
	"missingos/storage/segment"
	"missingos/storage/storagetest"
)

// A store is the machine with a count of its segments.
type store struct {
	*storagetest.Run
	segments map[segment.ID]bool // false: dropped
}

type segmentsTx struct {
	storage.Tx
	segments map[segment.ID]bool
}

func (t segmentsTx) Append(id segment.ID, parts ...[]byte) uint64 {
	if there, known := t.segments[id]; known && !there {
		panic(fmt.Sprint("segment used again: ", id))
	}
	t.segments[id] = true
	return t.Tx.Append(id, parts...)
}

func (t segmentsTx) DropSegment(id segment.ID) { t.segments[id] = false; t.Tx.DropSegment(id) }

type segmentsMachine map[segment.ID]bool

func (m segmentsMachine) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	return lock.New().Apply(segmentsTx{tx, m}, body)
}

func newStore() store {
	segments := segmentsMachine{}
	return store{storagetest.New(segments), segments}
}

// do applies a command, which may be refused.
func (s store) do(version uint32, op any) {
	c := lock.Command(op)
	c.Version = version
	_, _ = s.Apply(command.Append(nil, c))
}

func (s store) totals() (st *command.LockState) {
	_ = s.View(func(r storage.Reader) error { st = lock.Totals(r); return nil })
	return st
}

func (s store) compact(version uint32, through uint64) {
	for first := true; first || s.totals().Swept < through; first = false {
		s.do(version, &command.LockCompact{Through: through})
	}
}

func (s store) rows(kind byte) (n int) {
	_ = s.View(func(r storage.Reader) error {
		for range r.Scan(storage.Span{Start: []byte{kind}, End: []byte{kind + 1}}) {
			n++
		}
		return nil
	})
	return n
}

func (s store) keptSegments() (n int) {
	for _, there := range s.segments {
		if there {
			n++
		}
	}
	return n
}

// story is every revision that is kept: its events, and the tree after it.
func (s store) story() (lines []string) {
	_ = s.View(func(r storage.Reader) error {
		from := dc.Revision(lock.Totals(r).Compacted)
		if from > 0 {
			lines = append(lines, snapshot(r, from))
		}
		for h := range lock.History(r, from+1) {
			for _, ev := range h.Events {
				lines = append(lines, fmt.Sprintf("%d %v %s %s was %s", h.Revision, ev.Kind, ev.Path, ev.File.GetValue(), ev.Before.GetValue()))
			}
			lines = append(lines, snapshot(r, dc.Revision(h.Revision)))
		}
		return nil
	})
	return lines
}

// Leaders of a cluster that is being upgraded may take turns with the two versions.
func TestLeanHistoryTellsWhatTheFormerDid(t *testing.T) {
	path := rapid.SampledFrom([]string{"a", "a", "a", "b", "d", "d/x"})
	rapid.Check(t, func(t *rapid.T) {
		lean, former, puts := newStore(), newStore(), 0
		put := func() *command.LockPut {
			puts++
			return &command.LockPut{Path: path.Draw(t, "path"), Value: []byte(fmt.Sprint(puts, strings.Repeat(".", 100)))}
		}
		for range rapid.IntRange(1, 12).Draw(t, "steps") {
			version := rapid.SampledFrom([]uint32{lock.Version, lock.Version, lock.Version, lock.FormerVersion}).Draw(t, "version")
			var op any
			switch p := path.Draw(t, "path"); rapid.IntRange(0, 9).Draw(t, "what") {
			case 0:
				op = &command.LockCreate{Path: "d", Dir: true}
			case 1:
				op = &command.LockRemove{Path: p}
			case 2:
				op = &command.LockRename{From: p, To: path.Draw(t, "to")}
			case 3:
				op = &command.LockSetAttr{Path: p, Mode: new(uint32(puts))}
			case 4:
				op = &command.LockTxn{Then: []*command.LockTxnOp{
					{Kind: command.LockTxnOp_KIND_PUT, Path: p, Value: put().Value},
					{Kind: command.LockTxnOp_KIND_DELETE, Path: path.Draw(t, "second")},
					{Kind: command.LockTxnOp_KIND_PUT, Path: p, Value: put().Value},
				}}
			case 5:
				through := rapid.Uint64Range(0, former.totals().Revision).Draw(t, "through")
				lean.compact(version, through)
				former.compact(lock.FormerVersion, through)
				continue
			case 6:
				op = put()
			default:
				batch := &command.LockBatch{}
				for range rapid.SampledFrom([]int{2, 10, 60}).Draw(t, "changes") {
					batch.Changes = append(batch.Changes, &command.LockChange{Put: put()})
				}
				op = batch
			}
			lean.do(version, op)
			former.do(lock.FormerVersion, op)
		}
		if diff := cmp.Diff(lean.story(), former.story()); diff != "" {
			t.Fatalf("(-lean +former)\n%s", diff)
		}
		if len(former.segments) > 0 {
			t.Fatal("commands of the former version made segments")
		}
		lean.compact(lock.Version, lean.totals().Revision)
		if index, history, bytes := lean.rows('p'), lean.rows('v'), lean.totals().HistoryBytes; index+history+int(bytes)+lean.keptSegments() != 0 {
			t.Fatalf("left are %d index rows, %d rows and %d bytes of history, and %d segments", index, history, bytes, lean.keptSegments())
		}
	})
}

func TestOneOfSixteenPutsIsIndexed(t *testing.T) {
	s := newStore()
	for range 160 {
		s.do(lock.Version, &command.LockPut{Path: "f"})
	}
	if got := s.rows('p'); got != 10 {
		t.Errorf("%d index rows, want 10", got)
	}
}

func TestSegmentsGoWithTheirLastRevision(t *testing.T) {
	const revisions = 200 // of 64 KiB, before and after
	s := newStore()
	value := func(rev uint64) []byte { return bytes.Repeat([]byte{byte(rev)}, 32*dc.KiB) }
	for rev := uint64(1); rev < revisions; rev += 2 {
		s.do(lock.Version, &command.LockBatch{Changes: []*command.LockChange{
			{Put: &command.LockPut{Path: "f", Value: value(rev)}}, {Put: &command.LockPut{Path: "f", Value: value(rev + 1)}},
		}})
	}
	if got := s.keptSegments(); got != 4 {
		t.Fatalf("%d segments, want 4", got)
	}
	for rev := uint64(1); rev <= revisions; rev++ {
		s.compact(lock.Version, rev)
		err := s.View(func(r storage.Reader) error {
			if !bytes.Equal(lock.At(r, "f", dc.Revision(rev)).GetValue(), value(rev)) {
				t.Fatalf("at the edge of compaction, revision %d has another value", rev)
			}
			return nil
		})
		if most := (revisions-int(rev)+63)/64 + 1; err != nil || s.keptSegments() > most {
			t.Fatalf("after revision %d: %d segments, want %d at most; %v", rev, s.keptSegments(), most, err)
		}
	}
	if got := s.keptSegments(); got != 0 {
		t.Errorf("%d segments are left", got)
	}
}
