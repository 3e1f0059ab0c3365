package topicfs

import (
	"context"
	"fmt"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/strict"
)

// A publication is what is published at once.
type publication struct {
	messages []client.Outgoing
	fence    dc.Fence
}

func (t topic) produce(k string) synth.File {
	attr := t.fileAttr(0o222)
	attr.Mode |= attr.Mode << 1 // who may publish may read the answer
	return synth.Clone(k, synth.CloneSpec{
		Attr: attr, Resumes: true, Usage: produceUsage, Max: message.MaxJSONBytes,
		Larger: func(ctx context.Context) (int, string) {
			limit, err := t.messageLimit(ctx)
			if err != nil {
				return message.MaxJSONBytes, fmt.Sprintf("; the topic's max-message-bytes is not known: %v", err)
			}
			return message.JSON.MaxContentBytes(limit), ", which grows with the topic's max-message-bytes"
		},
		Validate: func(ctx context.Context, request []byte) error {
			p, err := t.parseProduce(ctx, request)
			if err != nil {
				return err
			}
			return t.store.Check(ctx, t.d, p.messages)
		},
		Screen: func(ctx context.Context, lines []byte) error {
			_, err := t.parseProduce(ctx, lines)
			return strict.OnlyFinal(err)
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			p, err := t.parseProduce(ctx, request)
			if err == nil {
				err = t.publish(ctx, p)
			}
			if err != nil {
				return nil, err
			}
			var answer []byte
			for _, m := range p.messages {
				answer = appendFate(answer, &m)
			}
			return synth.Bytes(answer), nil
		},
	})
}

// messageLimit asks the topic's home, so it is only for what is too large for the limit that is known.
func (t topic) messageLimit(ctx context.Context) (sizeBytes int, _ error) {
	set, err := t.store.Settings(ctx, t.d)
	return set.MessageLimit(), err
}

func (t topic) publish(ctx context.Context, p publication) error {
	if !p.fence.IsZero() {
		if own := dc.FenceOf(ctx); !own.IsZero() && own != p.fence {
			return invalid("a message's fence differs from the descriptor's fence")
		}
		ctx = dc.WithFence(ctx, p.fence)
	}
	if synth.NonBlocking(ctx) {
		return t.store.TryPublish(ctx, t.d, p.messages)
	}
	return t.store.Publish(ctx, t.d, p.messages)
}

var fateWords = map[client.Fate]string{client.Accepted: "accepted", client.Delayed: "delayed", client.Duplicate: "duplicate", client.Discarded: "discarded"}

func appendFate(dst []byte, m *client.Outgoing) []byte {
	if m.Fate != client.Appended {
		return fmt.Appendf(dst, "{%q:true}\n", fateWords[m.Fate])
	}
	return append(appendPlace(append(dst, '{'), &m.Message, m.Partitioned), "}\n"...)
}
