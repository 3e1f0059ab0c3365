package data

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A wornFile is a file of 2 MiB on a real shard, whose pages are overwritten at random and which is compacted as a leader would.
type wornFile struct {
	b      testing.TB
	shard  *storage.Shard
	scans  *int
	random *rand.Rand
	ino    uint64
	blocks uint64
}

const wornPage, wornPages = 4096, 512

func newWornFile(b testing.TB) *wornFile {
	scans := new(int)
	shard, err := storage.Open(b.TempDir(), scanCounter{scans: scans}, storage.Config{})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := shard.Close(); err != nil {
			b.Error(err)
		}
	})
	w := &wornFile{b: b, shard: shard, scans: scans, random: rand.New(rand.NewPCG(1, 1))}
	w.ino = w.do(&command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{Parent: uint64(file.Root), Name: []byte("db"), Mode: file.Regular | 0o644}}}).Inode.Ino
	w.overwrite(wornPages)
	return w
}

func (w *wornFile) do(c *command.DataCommand) *command.DataResult {
	c.Version, c.Now = CompactVersion, 1
	e := storage.Entry{Index: w.shard.Applied() + 1, Term: 1, Clock: 1, Commands: [][]byte{command.Encode(dc.RequestID{}, encode(c))}}
	r, res := w.shard.Apply([]storage.Entry{e})[0][0], &command.DataResult{}
	if r.Err != nil {
		w.b.Fatal(r.Err)
	}
	decode("result", r.Body, res)
	return res
}

func (w *wornFile) block(size int64) *command.DataLocation {
	w.blocks++
	return &command.DataLocation{Block: binary.BigEndian.AppendUint64(make([]byte, file.BlockIDBytes-8), w.blocks), Size: uint32(size), Nodes: []uint64{1, 2, 3}}
}

func (w *wornFile) overwrite(pages int) {
	c := &command.DataCommit{Ino: w.ino, Blocks: []*command.DataLocation{w.block(int64(pages) * wornPage)}}
	for i, p := range slices.Sorted(slices.Values(w.random.Perm(wornPages)[:pages])) {
		c.Pieces = append(c.Pieces, &command.DataPiece{Off: int64(p) * wornPage, Len: wornPage, Block: c.Blocks[0].Block, BlockOff: int64(i) * wornPage})
	}
	if w.do(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: c}}).Inode.Extents < 128 {
		return
	}
	var s Stretch
	if err := w.shard.View(func(rd storage.Reader) error { s = NextStretch(rd, file.Ino(w.ino), 0); return nil }); err != nil {
		w.b.Fatal(err)
	}
	compact := &command.DataCompact{Ino: w.ino, Block: w.block(s.Bytes)}
	for _, e := range s.Extents {
		compact.Pieces = append(compact.Pieces, &command.DataPiece{Off: e.Off, Len: e.Len, Block: e.Block.Bytes(), BlockOff: e.BlockOff})
	}
	w.do(&command.DataCommand{Op: &command.DataCommand_Compact{Compact: compact}})
}

// A scanCounter is the machine, and the transaction through which that scans.
type scanCounter struct {
	storage.Tx
	scans *int
}

func (c scanCounter) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	return Machine{}.Apply(scanCounter{tx, c.scans}, body)
}

func (c scanCounter) Scan(s storage.Span) iter.Seq2[[]byte, []byte] {
	*c.scans++
	return c.Tx.Scan(s)
}

func TestAnOverwriteTakesOneScan(t *testing.T) {
	w := newWornFile(t)
	*w.scans = 0
	w.overwrite(10)
	if *w.scans != 10 {
		t.Errorf("%d scans for 10 pages", *w.scans)
	}
}

// A commit of forty pages and its share of compaction, after so many before it: Badger still has the rows that those deleted (docs/design/storage.md#scans).
func BenchmarkOverwrite(b *testing.B) {
	w, commits := newWornFile(b), 0
	for _, after := range []int{0, 300, 2000} {
		b.Run(fmt.Sprint("after=", after), func(b *testing.B) {
			for w.b = b; commits < after; commits++ {
				w.overwrite(40)
			}
			for ; b.Loop(); commits++ {
				w.overwrite(40)
			}
		})
	}
}
