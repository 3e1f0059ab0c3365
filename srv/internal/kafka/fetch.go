package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/internal/kafka/records"
)

const (
	// pageBytes bounds what one read of a partition adds to a response. It is more than dc.MaxValueBytes.
	pageBytes = 2 * dc.MiB
	// heldPerByte is the memory for a byte of a response: in its partition's buffer, and encoded.
	heldPerByte = 2
	// pageMemory is the most that a read takes: the stored batches, one of them opened, and the result.
	pageMemory = 4*dc.MiB + heldPerByte*pageBytes

	// These are the same for a read that begins with a message which has not fitted into a page.
	largePageBytes  = dc.MaxTopicMessageBytes + dc.MiB
	largePageMemory = (2 + heldPerByte) * largePageBytes

	// fetchByID is the version from which on Fetch has the ids of topics, and not their names.
	fetchByID = 13
)

// A fetching is one request to fetch.
type fetching struct {
	*conn
	topics  reading
	sources []source
	version int16

	sizeBytes, maxBytes int  // of all records
	urgent              bool // waiting is of no use: a partition has failed, or has more than fits
}

// A source is one partition of a request.
type source struct {
	name     string
	id       topicID // from version fetchByID on
	topic    *readTopic
	cursor   client.TopicCursor
	maxBytes int
	answer   *kmsg.FetchResponseTopicPartition
	large    bool // the message at the cursor needs a large page
}

// fetch makes no sessions, so every request names all its partitions.
func (c *conn) fetch(ctx context.Context, r *kmsg.FetchRequest) kmsg.Response {
	response := kmsg.NewPtrFetchResponse()
	if r.SessionID != 0 && r.SessionEpoch > 0 {
		response.ErrorCode = kerr.FetchSessionIDNotFound.Code
		return response
	}
	f := &fetching{
		conn: c, topics: reading{}, version: r.Version, maxBytes: min(int(r.MaxBytes), dc.MaxKafkaFetchBytes),
	}
	unknown := f.findNames(ctx, r.Topics)
	for n, t := range r.Topics {
		answers := make([]kmsg.FetchResponseTopicPartition, len(t.Partitions))
		response.Topics = append(response.Topics,
			kmsg.FetchResponseTopic{Topic: t.Topic, TopicID: t.TopicID, Partitions: answers})
		for i, p := range t.Partitions {
			answers[i] = kmsg.NewFetchResponseTopicPartition()
			answers[i].Partition, answers[i].HighWatermark, answers[i].RecordBatches = p.Partition, -1, []byte{}
			if unknown[n] != nil {
				answers[i].ErrorCode, f.urgent = readCode(unknown[n]), true
				continue
			}
			f.sources = append(f.sources, source{
				name: t.Topic, id: t.TopicID,
				topic: f.topics.add(t.Topic, p.Partition), maxBytes: int(p.PartitionMaxBytes), answer: &answers[i],
				cursor: client.TopicCursor{Partition: uint32(p.Partition), Offset: uint64(p.FetchOffset), Exact: true},
			})
		}
	}
	f.recordStarts(ctx)
	f.reuse(ctx)
	defer f.remember()
	wait := min(time.Duration(r.MaxWaitMillis)*time.Millisecond, dc.MaxKafkaFetchWait)
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for f.read(ctx); f.sizeBytes < int(r.MinBytes) && !f.urgent && len(f.sources) > 0; f.read(ctx) {
		if f.await(waiting); waiting.Err() != nil {
			break
		}
	}
	return response
}

// findNames gives the topics of a request their names if they have ids, and returns an error or nil for each.
func (f *fetching) findNames(ctx context.Context, topics []kmsg.FetchRequestTopic) []error {
	errs := make([]error, len(topics))
	if f.version < fetchByID {
		return errs
	}
	known := make(map[topicID]string, len(f.lastFetch))
	for name, t := range f.lastFetch {
		known[idOf(t.d)] = name
	}
	var missing []int
	for i := range topics {
		if topics[i].Topic = known[topics[i].TopicID]; topics[i].Topic == "" {
			missing = append(missing, i)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, boundsTimeout)
	defer cancel()
	forEach(len(missing), func(n int) {
		t := &topics[missing[n]]
		d, err := f.topicByID(ctx, t.TopicID)
		t.Topic, errs[missing[n]] = d.Name, err
	})
	return errs
}

// read adds what the partitions have now to their answers.
func (f *fetching) read(ctx context.Context) {
	f.findBounds(ctx, f.topics)
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	for i := range f.sources {
		s := &f.sources[i]
		if err := f.readSource(ctx, s); err != nil {
			f.urgent, s.topic.asked = true, time.Time{}
			if len(s.answer.RecordBatches) == 0 { // otherwise the next request meets the error
				s.answer.ErrorCode = readCode(err)
			}
		}
	}
}

func (f *fetching) readSource(ctx context.Context, s *source) (err error) {
	b := s.topic.bounds[s.cursor.Partition]
	if b.Err != nil {
		return b.Err
	}
	if f.version >= fetchByID && idOf(s.topic.d) != s.id {
		return kerr.UnknownTopicID
	}
	if s.cursor.Offset < b.First || s.cursor.Offset > b.Next { // a negative offset has become a large one
		err = kerr.OffsetOutOfRange
	}
	for full := false; err == nil && !full && s.cursor.Offset < b.Next; {
		full, err = f.readPage(ctx, s, b.Compacted)
		f.urgent = f.urgent || full
		b.Next = max(b.Next, s.cursor.Offset)
	}
	s.answer.LogStartOffset, s.answer.HighWatermark = int64(b.First), int64(b.Next)
	s.answer.LastStableOffset = s.answer.HighWatermark
	return err
}

// readPage appends one batch to the answer of s. The first message of a response comes whatever its size.
func (f *fetching) readPage(ctx context.Context, s *source, compacted bool) (full bool, _ error) {
	buf, first := s.answer.RecordBatches, f.sizeBytes == 0
	room := min(s.maxBytes-len(buf), f.maxBytes-f.sizeBytes)
	page, memory := pageBytes, int64(pageMemory)
	if s.large {
		page, memory = largePageBytes, largePageMemory
	}
	if first {
		if f.fetchMemory.Acquire(ctx, memory) != nil {
			return false, kerr.RequestTimedOut
		}
	} else if room < records.HeaderBytes || !f.fetchMemory.TryAcquire(memory) {
		return true, nil // to wait while it holds memory could be a deadlock
	}
	limit := len(buf) + min(room, page)
	w := records.WriterFor(f.version, buf, s.cursor.Offset, compacted)
	err := f.cfg.Topics.Scan(ctx, s.topic.d, &s.cursor, max(room, 1), func(m *message.Message) bool {
		if first && w.Count() == 0 {
			full = !w.Add(m, len(buf)+page)
		} else {
			full = !w.Add(m, limit)
		}
		return !full
	})
	s.answer.RecordBatches = w.Finish(s.cursor.Offset)
	added := len(s.answer.RecordBatches) - len(buf)
	s.large = full && w.Count() == 0 && !s.large && (first || room > page)
	full = full && !s.large && (room <= page || w.Count() == 0)
	if full && room == f.maxBytes-f.sizeBytes {
		f.maxBytes = 0 // it is not worth reading all other partitions for the bytes that are left
	}
	if w.Count() > 0 { // an empty batch ends no wait, since kafkajs would ask for it again at once
		f.sizeBytes += added
	}
	f.fetched += int64(heldPerByte * added)
	f.fetchMemory.Release(memory - int64(heldPerByte*added))
	return full, err
}

// releaseFetched is called when a response has been sent.
func (c *conn) releaseFetched() {
	if c.fetched > 0 {
		c.fetchMemory.Release(c.fetched)
		c.fetched = 0
	}
}
