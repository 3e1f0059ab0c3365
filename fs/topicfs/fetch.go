package topicfs

import (
	"context"
	"errors"
	"math"
	"slices"
	"strconv"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// tail is the stream of what is published from the opening on.
func (t topic) tail() synth.File {
	return synth.Stream(t.Key()+"/tail", synth.StreamSpec{
		Attr: t.fileAttr(0o444),
		Open: func(ctx context.Context, _ uint32) (synth.Source, error) {
			r := fetchRequest{from: position{offset: latest}, limit: math.MaxUint64, follow: true, raw: true}
			return t.answer(ctx, r)
		},
	})
}

func (t topic) fetch(k string) synth.File {
	attr := t.fileAttr(0o444)
	attr.Mode |= attr.Mode >> 1 // who may read the log may ask for parts of it
	return synth.Clone(k, synth.CloneSpec{
		Attr: attr, Usage: fetchUsage, Max: dc.MaxCtlBytes, Question: true,
		Validate: func(_ context.Context, request []byte) error { _, err := t.parseFetch(string(request)); return err },
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			r, err := t.parseFetch(string(request))
			if err != nil {
				return nil, err
			}
			return t.answer(ctx, r)
		},
	})
}

// errEnough ends the reading of a request that has what it asked for.
var errEnough = errors.New("enough")

// A fetchPosition is how far a request has been answered.
type fetchPosition struct {
	Cursors []client.TopicCursor // of one partition, or of all in order
	Ends    []uint64             // by partition, when the request began
	Left    uint64               // of its limit
}

// pass moves past a message, which may be of a partition that was added since the request began.
func (at *fetchPosition) pass(m *message.Message) {
	first := at.Cursors[0].Partition
	for next := first + uint32(len(at.Cursors)); next <= m.Partition; next++ {
		at.Cursors = append(at.Cursors, client.TopicCursor{Partition: next})
	}
	at.Cursors[m.Partition-first] = client.TopicCursor{Partition: m.Partition, Offset: m.Offset + 1, Exact: true}
	at.Left--
}

// begin fixes where a request starts and, unless it follows, where it ends.
func (t topic) begin(ctx context.Context, r fetchRequest) (at fetchPosition, err error) {
	st, err := t.store.Stat(ctx, t.d)
	if err != nil {
		return at, err
	}
	if err := checkPartition(r.only, len(st.Partitions)); err != nil {
		return at, dc.Wrap(err, "topic.fetch", t.d.Name)
	}
	at.Left = r.limit
	for n, p := range st.Partitions {
		at.Ends = append(at.Ends, p.Next)
		if r.only != nil && int(*r.only) != n {
			continue
		}
		c, err := t.resolve(ctx, r.from, uint32(n), p.Next)
		if err != nil {
			return at, err
		}
		if c.Offset == latest {
			c.Offset, c.Exact = p.Next, true
		}
		if !c.Exact { // the oldest batch may begin with deleted records
			c.Offset = max(c.Offset, p.First)
		}
		at.Cursors = append(at.Cursors, c)
	}
	return at, nil
}

// answer is the messages that a request asks for.
func (t topic) answer(ctx context.Context, r fetchRequest) (synth.Source, error) {
	at, resumed, err := synth.Resumed[fetchPosition](ctx)
	if err == nil && !resumed {
		at, err = t.begin(ctx, r)
	}
	if err != nil {
		return nil, err
	}
	return synth.ResumablePipe(ctx, func(ctx context.Context, emit func([]byte) error) (err error) {
		if sink, cursors := r.sink(&at, emit), slices.Clone(at.Cursors); r.follow {
			err = t.store.Follow(ctx, t.d, cursors, r.only == nil, sink)
		} else {
			err = t.fetchAll(ctx, cursors, at.Ends, sink)
		}
		if errors.Is(err, errEnough) {
			return nil
		}
		return err
	}, synth.At(&at)), nil
}

// fetchAll reads partition after partition, each at least up to its end.
func (t topic) fetchAll(
	ctx context.Context, cursors []client.TopicCursor, ends []uint64, sink client.TopicSink,
) (err error) {
	for _, c := range cursors {
		for more := true; more && err == nil && c.Offset < ends[c.Partition]; {
			more, err = t.store.Fetch(ctx, t.d, &c, sink)
		}
	}
	return err
}

func (r fetchRequest) sink(at *fetchPosition, emit func([]byte) error) client.TopicSink {
	var buf []byte
	return func(messages []message.Message, f message.Framing) error {
		buf = buf[:0]
		for i := 0; i < len(messages) && at.Left > 0; i++ {
			at.pass(&messages[i])
			if r.raw {
				buf = f.Append(buf, &messages[i])
			} else {
				buf = appendStored(append(buf, '{'), &messages[i], len(at.Ends) > 1)
			}
		}
		if err := emit(buf); err != nil || at.Left > 0 {
			return err
		}
		return errEnough
	}
}

// appendPlace appends where a message is as fields of a JSON object. The partition of a topic that has one is left out.
func appendPlace(dst []byte, m *message.Message, partitioned bool) []byte {
	if partitioned || m.Partition > 0 {
		dst = append(strconv.AppendUint(append(dst, `"partition":`...), uint64(m.Partition), 10), ',')
	}
	return strconv.AppendUint(append(dst, `"offset":`...), m.Offset, 10)
}

// appendStored ends a JSON object, and its line, with all that the log has of a message.
func appendStored(dst []byte, m *message.Message, partitioned bool) []byte {
	dst = message.AppendTime(append(appendPlace(dst, m, partitioned), `,"time":`...), m.TimeMs)
	return message.AppendFields(append(dst, ','), m)
}
