package client

import (
	"context"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// FindTimestamp returns the offset and the [message.Message.Timestamp] of the first message of a partition whose
// timestamp is ms or later. Both are -1 if there is none.
func (t *Topics) FindTimestamp(
	ctx context.Context, d Descriptor, partition uint32, ms int64,
) (offset, foundMs int64, _ error) {
	return t.FindTimestampFrom(ctx, d, TopicCursor{Partition: partition}, ms)
}

// FindTimestampFrom is [Topics.FindTimestamp] with a cursor at the partition's first offset. It skips what
// [Topics.DeleteBefore] has left of a batch.
func (t *Topics) FindTimestampFrom(
	ctx context.Context, d Descriptor, c TopicCursor, ms int64,
) (offset, foundMs int64, _ error) {
	id := lane{d.ID, c.Partition}
	at := t.scanned.before(id, ms)
	c.Offset = max(c.Offset, at.offset)
	offset, foundMs = -1, -1
	for page := 1; ; page++ {
		r := c.request(pageBytes)
		r.MinTimestampMs = uint64(max(0, ms))
		reply, err := t.fetch(ctx, d, false, r)
		if err != nil || len(reply.Records) == 0 {
			return -1, -1, missingPartition(err)
		}
		if reply.Skipped { // what it has left out is earlier than ms, but it is not known by how much
			at.latestMs = ms - 1
		}
		err = c.scan(reply, func(m *message.Message) bool {
			if m.Timestamp() >= ms {
				offset, foundMs = int64(m.Offset), m.Timestamp()
			}
			at.latestMs = max(at.latestMs, m.Timestamp())
			return offset < 0
		})
		if err != nil || offset >= 0 {
			return offset, foundMs, err
		}
		if at.offset = c.Offset; page%pagesPerScanMark == 0 {
			t.scanned.add(id, at)
		}
	}
}

const (
	pagesPerScanMark = 4
	maxScanMarks     = 64 * dc.KiB
)

// scanMarks remember how far searches have read through logs for which the index was of no use, above all those of
// earlier releases. A later search, such as the retry of one that ran out of time, does not read that again.
type scanMarks struct {
	mu    sync.Mutex
	marks map[lane][]scanMark // by offset
	count int
}

// A scanMark says that no message before an offset has a later timestamp.
type scanMark struct {
	offset   uint64
	latestMs int64
}

// before returns the last mark up to which all messages are earlier than ms.
func (s *scanMarks) before(id lane, ms int64) (last scanMark) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range slices.Backward(s.marks[id]) {
		if m.latestMs < ms {
			return m
		}
	}
	return last
}

func (s *scanMarks) add(id lane, m scanMark) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.marks == nil || s.count == maxScanMarks {
		s.marks, s.count = map[lane][]scanMark{}, 0
	}
	if known := s.marks[id]; len(known) == 0 || known[len(known)-1].offset < m.offset {
		s.marks[id], s.count = append(known, m), s.count+1
	}
}
