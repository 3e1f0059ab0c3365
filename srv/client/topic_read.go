package client

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/batch"
)

const (
	pageBytes   = dc.MiB
	followBytes = 256 * dc.KiB // less, for there may be thousands of followers that do not read
)

// A TopicByte is a place in a partition's `log`, as it was after so many compactions.
type TopicByte struct {
	Partition   uint32
	At          int64
	Compactions uint64
}

// Read gives a partition's `log` from a byte on, in buf if that has room: whole batches of about so many bytes, up to a MiB; nothing only at its end.
// dc.Stale if retention or compaction has taken that byte away.
func (t *Topics) Read(ctx context.Context, d Descriptor, from TopicByte, aboutBytes int, buf []byte) ([]byte, error) {
	l, err := t.layoutWith(ctx, d, from.Partition)
	if err != nil {
		return nil, wrap(err, "topic.read", d.Name)
	}
	r := &dcpb.TopicFetchRequest{
		Header: t.c.header(ctx, l.groupOf(from.Partition)), Topic: l.ref,
		Partition: from.Partition, From: &dcpb.TopicFetchRequest_Byte{Byte: uint64(from.At)}, Compactions: from.Compactions, AboutBytes: uint32(aboutBytes),
	}
	if p := (page{from: uint64(from.At), text: buf[:0]}); t.Nearby != nil && t.Nearby.Skim(r, p.add) == nil && p.err == nil && len(p.text) > 0 {
		return p.text, nil
	}
	reply, err := t.fetch(ctx, d, false, r)
	p := page{from: uint64(from.At), text: buf[:0], err: err}
	for _, rec := range reply.GetRecords() {
		p.add(reply.Byte, rec.Batch)
	}
	return p.text, wrap(p.err, "topic.read", d.Name)
}

// A page is consecutive batches as they stand in `log`, from a byte of the first on.
type page struct {
	from uint64
	text []byte
	err  error
}

// add appends a batch; at is where it begins, and counts only for the first.
func (p *page) add(at uint64, b []byte) {
	if p.err != nil {
		return
	}
	first := len(p.text) == 0
	if p.text, p.err = batch.Render(p.text, b); first && p.from > at {
		p.text = append(p.text[:0], p.text[min(len(p.text), int(p.from-at)):]...)
	}
}

// fetch reads records. What a log has at a place never changes, so with nearby this node's own replica is asked first; that there is nothing,
// or nothing any more, only the leader can say.
func (t *Topics) fetch(ctx context.Context, d Descriptor, nearby bool, r *dcpb.TopicFetchRequest) (*dcpb.TopicFetchReply, error) {
	l, err := t.layoutWith(ctx, d, r.Partition)
	if err != nil {
		return nil, err
	}
	call := func(ctx context.Context, c dcpb.TopicsClient, h *dcpb.Header) (*dcpb.TopicFetchReply, error) {
		r.Header, r.Topic, r.AnyReplica = h, l.ref, nearby
		return c.Fetch(ctx, r)
	}
	if nearby {
		if reply, err := topicCall(ctx, t.c.here, l.groupOf(r.Partition), call); err == nil && len(reply.Records) > 0 {
			return reply, nil
		}
	}
	nearby = false
	return topicCall(ctx, t.c.Query, l.groupOf(r.Partition), call)
}

// Find gives the offset from which on a partition's messages were appended at a time or later.
func (t *Topics) Find(ctx context.Context, d Descriptor, partition uint32, at time.Time) (uint64, error) {
	reply, err := t.fetch(ctx, d, false, &dcpb.TopicFetchRequest{Partition: partition, From: &dcpb.TopicFetchRequest_TimeMs{TimeMs: uint64(max(0, at.UnixMilli()))}})
	if len(reply.GetRecords()) > 0 {
		return reply.Records[0].Offset, nil
	}
	return reply.GetNextOffset(), wrap(err, "topic.find", d.Name)
}

// A TopicCursor is where a reader is in a partition.
type TopicCursor struct {
	Partition uint32
	Offset    uint64
	// Exact makes it dc.Stale if the retention has removed Offset; without, reading begins with the oldest message. The first read sets it.
	Exact bool
}

func (c *TopicCursor) request(aboutBytes uint32) *dcpb.TopicFetchRequest {
	return &dcpb.TopicFetchRequest{Partition: c.Partition, From: &dcpb.TopicFetchRequest_Offset{Offset: c.Offset}, Exact: c.Exact, AboutBytes: aboutBytes}
}

// A TopicSink is handed messages, a batch at a time, with the framing that they were published under. The slice is used again; the messages' own slices stay.
// Its error ends the reading and is returned.
type TopicSink func([]message.Message, message.Framing) error

// pass hands on the messages of a reply and moves the cursor past them.
func (c *TopicCursor) pass(reply *dcpb.TopicFetchReply, sink TopicSink) error {
	var messages []message.Message
	for _, r := range reply.Records {
		messages = messages[:0]
		err := batch.Each(r.Batch, r.Offset, func(m *message.Message) bool {
			if m.Partition, m.TimeMs = c.Partition, int64(r.TimeMs); m.Offset >= c.Offset {
				messages = append(messages, *m)
			}
			return true
		})
		if err == nil {
			head, _ := batch.ReadHead(r.Batch) // Each has read it
			err = sink(messages, head.Framing)
		}
		if err != nil {
			return err
		}
	}
	c.Offset, c.Exact = reply.NextOffset, true
	return nil
}

// Fetch reads about a MiB from a cursor on and moves it; more is false at the partition's end.
func (t *Topics) Fetch(ctx context.Context, d Descriptor, c *TopicCursor, sink TopicSink) (more bool, err error) {
	reply, err := t.fetch(ctx, d, c.Exact, c.request(pageBytes))
	if err != nil {
		return false, wrap(err, "topic.fetch", d.Name)
	}
	return len(reply.Records) > 0, c.pass(reply, sink)
}

// Follow reads from cursors on, and then what is appended: each message once, in order within its partition, over changes of leader. With all, the
// cursors are those of partitions 0, 1 and so on, and further ones are read from their beginning. It blocks until ctx ends, sink fails, the topic is dropped (dc.NotFound)
// or the retention overtakes it (dc.Stale). Calls of sink do not overlap.
func (t *Topics) Follow(ctx context.Context, d Descriptor, cursors []TopicCursor, all bool, sink TopicSink) error {
	var mu sync.Mutex
	var stopped error
	follow := func(ctx context.Context, l *layout, c *TopicCursor) error {
		if c.Partition >= l.partitions() {
			return noPartition(l, c.Partition)
		}
		open := func(ctx context.Context, cc dcpb.TopicsClient, h *dcpb.Header) (grpc.ServerStreamingClient[dcpb.TopicFetchReply], error) {
			r := c.request(followBytes)
			r.Header, r.Topic = h, l.ref
			return cc.Follow(ctx, r)
		}
		return listen(ctx, t.c, l.groupOf(c.Partition), open, func(reply *dcpb.TopicFetchReply) bool {
			mu.Lock()
			defer mu.Unlock()
			if stopped == nil {
				stopped = c.pass(reply, sink)
			}
			return stopped == nil
		})
	}
	for {
		err := t.withLayout(ctx, d, func(l *layout) error {
			for p := uint32(len(cursors)); all && p < l.partitions(); p++ {
				cursors = append(cursors, TopicCursor{Partition: p})
			}
			return firstOf(ctx, len(cursors), func(ctx context.Context, i int) error { return follow(ctx, l, &cursors[i]) })
		})
		if stopped != nil {
			return stopped
		}
		if !retriable(err) || ctx.Err() != nil {
			return wrap(err, "topic.follow", d.Name)
		}
	}
}

// listen hears a stream of g's leader until heard returns false, and opens it anew when it breaks or falls silent.
func listen[R any](ctx context.Context, c *Client, g dc.GroupID, open func(context.Context, dcpb.TopicsClient, *dcpb.Header) (grpc.ServerStreamingClient[R], error), heard func(*R) bool) error {
	backoff := newBackoff()
	once := func(outer context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		ctx, cancel := context.WithCancel(outer)
		defer cancel()
		silence := time.AfterFunc(2*dc.TopicLifeSign, cancel)
		defer silence.Stop()
		stream, err := open(ctx, dcpb.NewTopicsClient(cc), h)
		for err == nil {
			var reply *R
			if reply, err = stream.Recv(); err != nil {
				break
			}
			c.answered(g)
			if silence.Stop(); !heard(reply) {
				return nil
			}
			silence.Reset(2 * dc.TopicLifeSign)
			backoff.Reset()
		}
		if errors.Is(err, io.EOF) || dc.KindOf(rpc.FromStatus(err)) == dc.Interrupted {
			return dc.Unavailable
		}
		return err
	}
	for {
		if err := c.Stream(ctx, g, once); err == nil || !retriable(err) && ctx.Err() == nil {
			return err
		}
		if err := c.backOff(ctx, g, &backoff); err != nil {
			return err
		}
	}
}
