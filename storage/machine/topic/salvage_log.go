package topic

import (
	"fmt"
	"strings"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/segment"
)

// maxReportedRanges of a partition's offsets are named. The last one covers all others.
const maxReportedRanges = 8

// Surviving calls each with the records that the segments still have, in order, and uses neither the index nor places
// in segments. It returns what to tell the user about partition n, or "" if no message is lost. rd is a view's.
func (p *Partition) Surviving(rd storage.Reader, n uint32, each func(*Record) error) (problem string, _ error) {
	var lost uint64
	var ranges [][2]uint64
	for _, l := range []*Log{&p.Clean, &p.Head} {
		count, next, before := uint64(0), l.First.Offset, len(ranges)
		skipTo := func(offset uint64) {
			if from := max(next, p.First); from < offset && len(ranges) >= before+maxReportedRanges {
				ranges[len(ranges)-1][1] = offset - 1
			} else if from < offset {
				ranges = append(ranges, [2]uint64{from, offset - 1})
			}
		}
		for number := l.First.segment; number <= l.Next.segment && l.Messages() > 0; number++ {
			var j joiner
			for at, more := uint64(0), true; more; {
				frames := storage.ReadSegment(rd, segment.ID{Log: l.ID, Number: number}, at, readBytes)
				for at, more = at+uint64(len(frames)), len(frames) > 0; len(frames) > 0; {
					var r Record
					var payload []byte
					payload, frames = frames.Next()
					if !j.add(&r, payload) || r.Offset < l.First.Offset {
						continue
					}
					skipTo(r.Offset)
					count, next = count+r.Count, r.Offset+r.Span
					if err := each(&r); err != nil {
						return "", err
					}
				}
			}
		}
		if skipTo(l.Next.Offset); count >= l.Messages() { // a compaction has made those gaps
			ranges = ranges[:before]
		} else {
			lost += l.Messages() - count
		}
	}
	if len(ranges) == 0 {
		return "", nil
	}
	var texts []string
	for _, r := range ranges {
		texts = append(texts, fmt.Sprintf("%d to %d", r[0], r[1]))
	}
	return fmt.Sprintf("lacks %d messages of partition %d, within offsets %s", lost, n, strings.Join(texts, ", ")), nil
}

// Damaged tells whether a part of the partition's segments or of their index may be lost.
func (p *Partition) Damaged(gaps storage.Gaps) bool {
	damaged := func(l *Log) bool {
		return l.Messages() > 0 && (gaps.InLog(l.ID) || gaps.Under(key(rowIndex, l.ID)))
	}
	return damaged(&p.Clean) || damaged(&p.Head)
}

// rewriteLog copies what is left of a partition as a compaction would, so the messages keep their offsets.
func rewriteLog(g edit.Group, rd storage.Reader, topic uint64, n uint32, p *Partition) (problem string) {
	var clean Log
	var unwritten []*Record
	var size int
	write := func() error {
		g.Do(func(tx storage.Tx) {
			s := &step{Tx: tx, indexTimestamps: p.Head.timedFrom != 0}
			st, _ := Stored(tx, topic)
			for _, r := range unwritten {
				s.appendRecord(&clean, st.GetSettings(), r.Offset, r.TimeMs, r.Batch)
			}
		})
		unwritten, size = nil, 0
		return g.Err()
	}
	problem, _ = p.Surviving(rd, n, func(r *Record) error { // g has the error
		if unwritten, size = append(unwritten, r), size+len(r.Batch); size < stepBytes {
			return nil
		}
		return write()
	})
	_ = write()
	g.Do(func(tx storage.Tx) {
		s := &step{Tx: tx}
		s.cut(&p.Head, p.Head.Next)
		s.discardLog(&p.Clean)
		s.discardLog(&p.draft)
		p.Clean, p.Compactions, p.CompactedByte = clean, p.Compactions+1, p.Head.First.Byte
		s.storePartition(topic, n, p)
	})
	return problem
}

// dropOwnerlessLogs removes the logs of partitions whose rows are lost. Nothing tells which topic they were of.
func dropOwnerlessLogs(g edit.Group, p *edit.Pass) {
	used := map[uint64]bool{}
	for _, v := range p.Scan(under(key(rowPartition))) {
		var part Partition
		part.fields().take(v)
		used[part.Clean.ID], used[part.Head.ID], used[part.draft.ID] = true, true, true
	}
	for _, id := range storage.Segments(p.Reader) {
		if !used[id.Log] {
			g.Do(func(tx storage.Tx) { tx.DropSegment(id) })
		}
	}
	for k := range p.Scan(under(key(rowIndex))) {
		if log, _ := splitKey(k); !used[log] {
			p.Delete(k)
		}
	}
}

// salvageTotals numbers the garbage without gaps, and keeps ids from being used again.
func salvageTotals(p *edit.Pass, floor uint64) {
	t := loadTotals(p)
	if p.Lost(key(rowTotals)) {
		t.lastID = floor
	}
	t.firstGarbage, t.nextGarbage = 0, 0
	for k, v := range p.Scan(under(key(rowGarbage))) {
		p.Delete(k)
		p.Set(key(rowGarbage, t.nextGarbage), v)
		t.nextGarbage++
	}
	p.Set(key(rowTotals), t.fields().append(nil))
}

// rewind makes a consumer group read a partition from its beginning.
func rewind(p *edit.Pass, topic uint64, g *command.TopicGroup, c *command.TopicCursor) {
	p.DeleteAll(under(flightsKey(topic, g.Id, c)))
	c.Next, c.Scout, c.Ahead, c.Backlogs = ReadPartition(p, topic, c.Partition).First, 0, 0, nil
}
