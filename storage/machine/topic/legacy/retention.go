package legacy

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// trimRows bounds the batches that one command removes.
const trimRows = 64

func setTopic(tx storage.Tx, c *command.TopicV1SetTopic) error {
	const op = "topic.ctl"
	st, err := state(tx, op, c.Topic)
	if err != nil {
		return err
	}
	if c.RetentionMs != nil {
		if *c.RetentionMs < 0 || *c.RetentionMs > dc.MaxTopicRetention.Milliseconds() {
			return dc.Errorf(dc.Invalid, op, "", "messages are kept for up to %s (MaxTopicRetention), or 0: for ever", dc.MaxTopicRetention)
		}
		st.RetentionMs = *c.RetentionMs
	}
	if c.RetentionBytes != nil {
		st.RetentionBytes = *c.RetentionBytes
	}
	store(tx, key(rowState, c.Topic), st)
	return nil
}

// trim removes the oldest batches.
func trim(tx storage.Tx, c *command.TopicV1Trim) ([]byte, error) {
	st, err := state(tx, "topic.trim", c.Topic)
	if err != nil {
		return nil, err
	}
	out := &command.TopicV1Trimmed{}
	removed := 0
	for k, value := range tx.Scan(storage.Span{Start: key(rowBatch, c.Topic, st.FirstByte), End: tuple.PrefixEnd(key(rowBatch, c.Topic))}) {
		b := decodeBatch(k, value)
		if b.end() > c.Byte {
			break
		}
		if removed == trimRows {
			out.More = true
			break
		}
		st.FirstByte, st.FirstOffset = b.end(), b.first+b.count
		tx.Delete(bytes.Clone(k))
		removed++
	}
	if removed == 0 {
		return codec.Encode(out), nil
	}
	for k := range tx.Scan(storage.Span{Start: key(rowOffset, c.Topic), End: key(rowOffset, c.Topic, st.FirstOffset), KeysOnly: true}) {
		tx.Delete(bytes.Clone(k))
	}
	store(tx, key(rowState, c.Topic), st)
	return codec.Encode(out), nil
}

// forgo drops a returned message that the log has no longer.
func forgo(tx storage.Tx, topic uint64, g *command.TopicV1Group, offset uint64) {
	tx.Delete(key(rowReturned, topic, g.Epoch, offset))
	g.Returned--
	g.Expired++
	finish(tx, topic, g, offset)
}

// catchUp has a group go on with the oldest message that is kept.
func catchUp(st *command.TopicV1State, g *command.TopicV1Group) {
	if g.Cursor < st.FirstOffset {
		g.Expired += st.FirstOffset - g.Cursor
		g.Cursor = st.FirstOffset
	}
}
