package topicfs

import (
	"context"
	"errors"
	"math"
	"strconv"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

const fetchUsage = `# Write a request, then read messages on the same descriptor.
#   from=POSITION  where to begin in each partition: earliest (the default), latest, an offset, -N (before the end),
#                  a time as 2006-01-02T15:04:05Z or as -10m
#   partition=N    only this one
#   limit=N        end after so many messages
#   follow         do not end with the log: wait for more
#   format=json    {"offset":17,"time":"...","key":"...","value":"..."} a line (the default), or format=raw: as in the file log
`

// A fetchRequest is what is written to fetch.
type fetchRequest struct {
	from   position
	only   *uint32
	limit  uint64
	follow bool
	raw    bool
}

// tail is the stream of what is published from the opening on.
func (t topic) tail() synth.File {
	return synth.Stream(t.Key()+"/tail", synth.StreamSpec{
		Attr: t.fileAttr(0o444),
		Open: func(ctx context.Context, _ uint32) (synth.Source, error) {
			return t.begin(ctx, fetchRequest{from: position{offset: latest}, limit: math.MaxUint64, follow: true, raw: true})
		},
	})
}

func (t topic) fetch(k string) synth.File {
	attr := t.fileAttr(0o444)
	attr.Mode |= attr.Mode >> 1 // who may read the log may ask for parts of it
	return synth.Clone(k, synth.CloneSpec{
		Attr: attr, Usage: fetchUsage, Max: dc.MaxCtlBytes,
		Validate: func(_ context.Context, request []byte) error { _, err := t.parseFetch(string(request)); return err },
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			r, err := t.parseFetch(string(request))
			if err != nil {
				return nil, err
			}
			return t.begin(ctx, r)
		},
	})
}

func (t topic) parseFetch(request string) (fetchRequest, error) {
	r := fetchRequest{limit: math.MaxUint64}
	for line := range strings.Lines(request) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		for word := range strings.FieldsSeq(line) {
			if err := r.option(word); err != nil {
				return r, dc.Errorf(dc.Invalid, "topic.fetch", t.d.Name, "%s: %w", word, err)
			}
		}
	}
	return r, nil
}

func (r *fetchRequest) option(word string) (err error) {
	switch name, value, _ := strings.Cut(word, "="); {
	case name == "from":
		r.from, err = parsePosition(value)
	case name == "partition":
		r.only = new(uint32)
		*r.only, err = parseNumber(value)
	case name == "limit":
		if r.limit, err = strconv.ParseUint(value, 10, 64); err != nil || r.limit == 0 {
			err = invalid("want a number of messages")
		}
	case word == "follow":
		r.follow = true
	case word == "format=json" || word == "format=raw":
		r.raw = value == "raw"
	default:
		err = invalid("there is no such option; read this file to see those there are")
	}
	return err
}

// errEnough ends the reading of a request that has what it asked for.
var errEnough = errors.New("enough")

// begin fixes where a request starts and, unless it follows, where it ends.
func (t topic) begin(ctx context.Context, r fetchRequest) (synth.Source, error) {
	st, err := t.store.Stat(ctx, t.d)
	if err != nil {
		return nil, err
	}
	if err := checkPartition(r.only, len(st.Partitions)); err != nil {
		return nil, dc.Wrap(err, "topic.fetch", t.d.Name)
	}
	var cursors []client.TopicCursor
	for n, p := range st.Partitions {
		if r.only != nil && int(*r.only) != n {
			continue
		}
		c, err := t.resolve(ctx, r.from, uint32(n), p.Next)
		if err != nil {
			return nil, err
		}
		if c.Offset == latest {
			c.Offset, c.Exact = p.Next, true
		}
		cursors = append(cursors, c)
	}
	return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) (err error) {
		if sink := r.sink(len(st.Partitions) > 1, emit); r.follow {
			err = t.store.Follow(ctx, t.d, cursors, r.only == nil, sink)
		} else {
			err = t.fetchAll(ctx, cursors, st, sink)
		}
		if errors.Is(err, errEnough) {
			return nil
		}
		return err
	}), nil
}

// fetchAll reads partition after partition, each at least up to where it ended in st.
func (t topic) fetchAll(ctx context.Context, cursors []client.TopicCursor, st client.TopicStat, sink client.TopicSink) (err error) {
	for _, c := range cursors {
		for more := true; more && err == nil && c.Offset < st.Partitions[c.Partition].Next; {
			more, err = t.store.Fetch(ctx, t.d, &c, sink)
		}
	}
	return err
}

func (r fetchRequest) sink(partitioned bool, emit func([]byte) error) client.TopicSink {
	var buf []byte
	return func(messages []message.Message, f message.Framing) error {
		buf = buf[:0]
		for i := 0; i < len(messages) && r.limit > 0; i, r.limit = i+1, r.limit-1 {
			if r.raw {
				buf = f.Append(buf, &messages[i])
			} else {
				buf = appendStored(append(buf, '{'), &messages[i], partitioned)
			}
		}
		if err := emit(buf); err != nil || r.limit > 0 {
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
