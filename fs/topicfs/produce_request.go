package topicfs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/strict"
)

const produceUsage = `# Write messages as JSON, one per line, then read their offsets on the same descriptor.
# A request is atomic: all of its messages are published, or none.
#   "value":"text" (or any JSON), or "base64":"..."    the message; the rest is optional
#   "key":"k"  "headers":{"a":"b"}  "priority":0-9  "timestamp":"2006-01-02T15:04:05Z"
#   "partition":N  "topic":"other"                     the destination (default: this topic, by key or round robin)
#   "delay":"10m" or "at":"2006-01-02T15:04:05Z"       when to publish it
#   "id":"x", or "producer":"p","epoch":N,"sequence":N deduplication: sending it again publishes it only once
#   "fence":"TOKEN@LOCK"                               refuse all (ESTALE) if the lock has had a newer holder
`

// produced is a message in JSON, as it is written to produce or to a log of that framing.
type produced struct {
	Value     strict.Raw                       `json:"value"`
	Base64    []byte                           `json:"base64"`
	Key       strict.OrNull[string]            `json:"key"`
	Headers   strict.OrNull[map[string]string] `json:"headers"`
	Priority  uint8                            `json:"priority"`
	Timestamp strict.OrNull[time.Time]         `json:"timestamp"`
	Topic     string                           `json:"topic"`
	Partition strict.OrNull[*uint32]           `json:"partition"`
	Delay     string                           `json:"delay"`
	At        time.Time                        `json:"at"`
	ID        string                           `json:"id"`
	Producer  string                           `json:"producer"`
	Epoch     uint64                           `json:"epoch"`
	Sequence  *uint64                          `json:"sequence"`
	Fence     *string                          `json:"fence"`
}

// parseProduce reads a whole request, which unlike the lines of a log may be UTF-16.
func (t topic) parseProduce(ctx context.Context, request []byte) (publication, error) {
	text, err := strict.Text(request)
	if err != nil {
		return publication{}, dc.Wrap(err, "topic.produce", t.d.Name)
	}
	return t.parseMessages(ctx, text, nil)
}

// parseMessages reads JSON objects. Those of this topic that name no partition go to only, if that is not nil.
func (t topic) parseMessages(ctx context.Context, request []byte, only *uint32) (p publication, err error) {
	if err := strict.CheckEncoding(request); err != nil {
		return p, dc.Wrap(err, "topic.produce", t.d.Name)
	}
	objects := strict.NewObjects[produced](request)
	for len(p.messages) <= dc.MaxTopicPublish { // which Publish refuses
		line, err := objects.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if line.Partition.Value == nil && line.Topic == "" {
			line.Partition.Value = only
		}
		if err != nil {
			err = invalid("%w; cat .dc/produce shows the form", err)
		} else {
			err = t.addMessage(ctx, &p, &line)
		}
		if err != nil {
			return p, dc.Errorf(dc.KindOf(err), "topic.produce", t.d.Name,
				"line %d, message %d: %w", objects.Line(), len(p.messages)+1, err)
		}
	}
	return p, nil
}

func (t topic) addMessage(ctx context.Context, p *publication, line *produced) (err error) {
	var m client.Outgoing
	if m.Message, err = line.message(); err != nil {
		return err
	}
	if m.Handling, err = line.handling(); err != nil {
		return err
	}
	if line.Topic != "" && line.Topic != t.d.Name {
		d, err := t.writable(ctx, line.Topic)
		if err != nil {
			return err
		}
		m.Topic = &d
	}
	if line.Fence != nil {
		f, err := dc.ParseFence(*line.Fence)
		if err != nil {
			return err
		}
		if !p.fence.IsZero() && f != p.fence {
			return invalid(
				"its fence differs from an earlier message's: a request is published atomically, under one fence")
		}
		p.fence = f
	}
	p.messages = append(p.messages, m)
	return nil
}

func (p *produced) message() (m message.Message, err error) {
	m = message.Message{Key: []byte(p.Key.Value), Priority: p.Priority, Value: p.Base64}
	for _, name := range slices.Sorted(maps.Keys(p.Headers.Value)) {
		m.Headers = append(m.Headers, message.Header{Name: name, Value: p.Headers.Value[name]})
	}
	if !p.Timestamp.Value.IsZero() {
		m.TimestampMs = p.Timestamp.Value.UnixMilli()
	}
	var text string
	var compact bytes.Buffer
	switch {
	case (p.Value == nil) == (p.Base64 == nil):
		err = invalid(`it needs either "value" or "base64"`)
	case p.Value == nil:
	case json.Unmarshal(p.Value, &text) == nil: // null is the empty value
		m.Value = []byte(text)
	default:
		err = json.Compact(&compact, p.Value)
		m.Value = compact.Bytes()
	}
	return m, err
}

func (p *produced) handling() (h *client.Handling, err error) {
	h = &client.Handling{ToPartition: p.Partition.Value, Due: p.At, ID: p.ID, Producer: p.Producer, Epoch: p.Epoch}
	if (p.Producer == "") != (p.Sequence == nil) || p.Producer == "" && p.Epoch != 0 {
		return nil, invalid(`"producer" and "sequence" go together, and "epoch" needs both`)
	}
	if p.Sequence != nil {
		h.Sequence = *p.Sequence
	}
	if p.Delay != "" && p.Delay != "0s" {
		h.Delay, err = parseDuration(p.Delay)
	}
	if err != nil {
		return nil, invalid(`"delay": %w`, err)
	}
	return h, nil
}
