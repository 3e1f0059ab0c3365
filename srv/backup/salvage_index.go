package backup

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"slices"

	"missingos/srv/cut"
	"missingos/srv/dc/file"
)

// scanBlocks calls fn for each block of the backup, in the order of their ids. When salvaging, it fills a gap of the
// index from the packs, and may then also list blocks that no file uses any more. needs, if not nil, tells whether a
// block below an id, or for nil any block, is still wanted; a gap without such a block is passed over.
func (b *Backup) scanBlocks(ctx context.Context, needs func(below *file.BlockID) bool, fn func(location) error) error {
	var last location
	var damage error // of the gap after last
	var rebuilt *indexMerge
	closeGap := func(next *file.BlockID) (err error) {
		cause := damage
		if damage = nil; cause == nil || needs != nil && !needs(next) {
			return nil
		} else if !b.Salvaging() {
			return refuse(cause)
		}
		if rebuilt == nil {
			rebuilt, err = b.rebuildIndex(ctx)
		}
		for err == nil && rebuilt.more() && (next == nil || rebuilt.peek().id.Compare(*next) < 0) {
			l := rebuilt.peek()
			if err = rebuilt.advance(); err == nil && (last.pack == "" || l.id.Compare(last.id) > 0) {
				last, err = l, fn(l)
			}
		}
		return err
	}
	err := b.scanLeniently(ctx, b.BlockIndex, b.repo.indexKey(), nil, func(row cut.Row) error {
		l, ok := parseLocation(row, last)
		if !ok || last.pack != "" && l.id.Compare(last.id) <= 0 {
			return b.repo.inconsistent(b.BlockIndex)
		}
		if damage != nil {
			if err := closeGap(new(l.id)); err != nil {
				return err
			}
		}
		last = l
		return fn(l)
	}, func(cause error) error { damage = cause; return nil })
	if err != nil {
		return err
	}
	return closeGap(nil)
}

// rebuiltRunBlocks is how many blocks are sorted in memory. Tests lower it.
var rebuiltRunBlocks = 1 << 20

// A rebuiltIndex lists the blocks in the intact frames of all packs. It is sorted runs of encoded rows.
type rebuiltIndex struct {
	file *os.File // has no name, and is closed with the process or by the collector
	ends []int64  // of the runs
}

// rebuildIndex reads all packs the first time that it is called.
func (b *Backup) rebuildIndex(ctx context.Context) (*indexMerge, error) {
	b.found.rebuilding.Lock()
	defer b.found.rebuilding.Unlock()
	if b.found.rebuilt == nil {
		b.found.choice.warn("a part of the index of blocks is lost; all packs are read to find those blocks")
		f, err := os.CreateTemp(cmp.Or(os.Getenv("TMPDIR"), "/var/tmp"), "dc-index-")
		if err != nil {
			return nil, err
		}
		index := &rebuiltIndex{file: f}
		if err := errors.Join(os.Remove(f.Name()), index.fill(ctx, b)); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		b.found.rebuilt = index
	}
	return b.found.rebuilt.open()
}

func (x *rebuiltIndex) fill(ctx context.Context, b *Backup) error {
	packs := lenientReader{backup: b}
	for _, p := range b.Packs {
		packs.objects = append(packs.objects, p.Object)
	}
	var run []location
	for {
		switch err := packs.fill(ctx); {
		case err == io.EOF:
			return x.addRun(run)
		case err == errLost:
			continue
		case err != nil:
			return err
		}
		id, data, rest, err := takeBlock(packs.rest)
		if err != nil {
			return packs.malformed(err)
		}
		if packs.rest, run = rest, append(run, location{id, len(data), packs.at}); len(run) == rebuiltRunBlocks {
			if err := x.addRun(run); err != nil {
				return err
			}
			run = run[:0]
		}
	}
}

// addRun writes each location as its length in one byte, its key and its value.
func (x *rebuiltIndex) addRun(run []location) error {
	slices.SortFunc(run, func(a, b location) int { return a.id.Compare(b.id) })
	w := bufio.NewWriter(x.file)
	for _, l := range run {
		row := l.row()
		_, _ = w.Write(slices.Concat([]byte{byte(rowBytes(row))}, row.Key, row.Value)) // Flush has the error
	}
	if err := w.Flush(); err != nil {
		return err
	}
	end, err := x.file.Seek(0, io.SeekCurrent)
	x.ends = append(x.ends, end)
	return err
}

// An indexMerge reads the runs that have not ended, sorted by their next blocks.
type indexMerge struct{ runs []indexRun }

type indexRun struct {
	from *bufio.Reader
	next location
}

func (x *rebuiltIndex) open() (*indexMerge, error) {
	m, start := new(indexMerge), int64(0)
	for _, end := range x.ends {
		if err := m.insert(indexRun{from: bufio.NewReader(io.NewSectionReader(x.file, start, end-start))}); err != nil {
			return nil, err
		}
		start = end
	}
	return m, nil
}

func (m *indexMerge) more() bool     { return len(m.runs) > 0 }
func (m *indexMerge) peek() location { return m.runs[len(m.runs)-1].next }

func (m *indexMerge) advance() error {
	run := m.runs[len(m.runs)-1]
	m.runs = m.runs[:len(m.runs)-1]
	return m.insert(run)
}

// insert reads the next block of a run. The least block comes last, where a run usually stays.
func (m *indexMerge) insert(run indexRun) error {
	size, err := run.from.ReadByte()
	if err == io.EOF {
		return nil
	}
	record := make([]byte, max(int(size), file.BlockIDBytes))
	if err = cmp.Or(err, binary.Read(run.from, binary.BigEndian, record)); err != nil {
		return err
	}
	var ok bool
	row := cut.Row{Key: record[:file.BlockIDBytes], Value: record[file.BlockIDBytes:]}
	if run.next, ok = parseLocation(row, run.next); !ok {
		return errors.New("the temporary index of blocks is damaged")
	}
	i, _ := slices.BinarySearchFunc(m.runs, run, func(a, b indexRun) int { return b.next.id.Compare(a.next.id) })
	m.runs = slices.Insert(m.runs, i, run)
	return nil
}
