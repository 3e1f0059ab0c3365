package legacy

import (
	"bytes"
	"fmt"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// Version is the version of the commands that this machine understands.
const Version = 1

// Apply executes one encoded command.TopicV1Command.
func Apply(tx storage.Tx, body []byte) ([]byte, error) {
	var c command.TopicV1Command
	if err := proto.Unmarshal(body, &c); err != nil {
		panic("topic: command does not decode: " + err.Error())
	}
	switch op := c.Op.(type) {
	case *command.TopicV1Command_Publish:
		return publish(tx, op.Publish)
	case *command.TopicV1Command_Drop:
		return nil, drop(tx, op.Drop)
	case *command.TopicV1Command_Sweep:
		return sweep(tx, op.Sweep)
	case *command.TopicV1Command_CreateGroup:
		return nil, createGroup(tx, op.CreateGroup)
	case *command.TopicV1Command_DropGroup:
		return nil, dropGroup(tx, op.DropGroup)
	case *command.TopicV1Command_SetGroup:
		return nil, setGroup(tx, op.SetGroup)
	case *command.TopicV1Command_SeekGroup:
		return nil, seekGroup(tx, op.SeekGroup)
	case *command.TopicV1Command_Take:
		return take(tx, op.Take)
	case *command.TopicV1Command_Settle:
		return nil, settle(tx, op.Settle)
	case *command.TopicV1Command_SetTopic:
		return nil, setTopic(tx, op.SetTopic)
	case *command.TopicV1Command_Trim:
		return trim(tx, op.Trim)
	}
	panic(fmt.Sprintf("topic: unknown command %T", c.Op))
}

// state reads a topic; a topic nobody has used is empty. dc.NotFound if it was dropped.
func state(rd storage.Reader, op string, topic uint64) (*command.TopicV1State, error) {
	st := &command.TopicV1State{}
	codec.Load(rd, key(rowState, topic), st)
	if st.Dropped {
		return nil, dc.Errorf(dc.NotFound, op, "", "the topic was dropped")
	}
	return st, nil
}

func store(tx storage.Tx, k []byte, m proto.Message) { tx.Set(k, codec.Encode(m)) }

// checkLines tells whether lines can be published.
func checkLines(op string, lines []byte) error {
	if len(lines) == 0 || lines[len(lines)-1] != '\n' {
		return dc.Errorf(dc.Invalid, op, "", "messages end with a newline each")
	}
	for rest := lines; len(rest) > 0; {
		n := bytes.IndexByte(rest, '\n')
		if n > dc.MaxValueBytes {
			return dc.Errorf(dc.TooLarge, op, "", "message of %d bytes exceeds the limit of %d (MaxValueBytes)", n, dc.MaxValueBytes)
		}
		rest = rest[n+1:]
	}
	return nil
}

func publish(tx storage.Tx, c *command.TopicV1Publish) ([]byte, error) {
	st, err := state(tx, "topic.publish", c.Topic)
	if err == nil {
		err = checkLines("topic.publish", c.Lines)
	}
	if err != nil {
		return nil, err
	}
	first := st.NextOffset
	appendLines(tx, c.Topic, st, c.Lines)
	store(tx, key(rowState, c.Topic), st)
	count := st.NextOffset - first
	return codec.Encode(&command.TopicV1Published{First: first, Count: count, End: st.NextByte}), nil
}

func drop(tx storage.Tx, c *command.TopicV1Drop) error {
	st, err := state(tx, "topic.drop", c.Topic)
	if err != nil {
		return err
	}
	if messages := st.NextOffset - st.FirstOffset; c.OnlyIfEmpty && (messages > 0 || st.Groups > 0) {
		return dc.Errorf(dc.NotEmpty, "topic.drop", "", "the topic has %d messages and %d consumer groups; echo drop > .dc/ctl removes it with them", messages, st.Groups)
	}
	store(tx, key(rowState, c.Topic), &command.TopicV1State{Dropped: true})
	tx.Set(key(rowSweep, c.Topic, 0), nil)
	return nil
}

// sweepRows bounds the rows one sweep removes.
const sweepRows = 256

// sweep removes rows of what is to be swept, and its sweep row when none is left.
func sweep(tx storage.Tx, c *command.TopicV1Sweep) ([]byte, error) {
	mark := key(rowSweep, c.Topic, c.Epoch)
	if _, ok := tx.Get(mark); !ok {
		return codec.Encode(&command.TopicV1Swept{}), nil
	}
	rows := []byte{rowFlight, rowReturned}
	prefix := key(0, c.Topic, c.Epoch)
	if c.Epoch == 0 {
		rows = []byte{rowBatch, rowOffset, rowGroup, rowFlight, rowReturned}
		prefix = key(0, c.Topic)
	}
	left := sweepRows
	for _, row := range rows {
		prefix[0] = row
		for k := range tx.Scan(storage.Span{Start: prefix, End: tuple.PrefixEnd(prefix), KeysOnly: true}) {
			if left == 0 {
				return codec.Encode(&command.TopicV1Swept{More: true}), nil
			}
			tx.Delete(bytes.Clone(k))
			left--
		}
	}
	tx.Delete(mark)
	if c.Epoch == 0 { // the groups' own sweeps are done by this one
		for k := range tx.Scan(storage.Span{Start: key(rowSweep, c.Topic), End: tuple.PrefixEnd(key(rowSweep, c.Topic)), KeysOnly: true}) {
			tx.Delete(bytes.Clone(k))
		}
	}
	return codec.Encode(&command.TopicV1Swept{}), nil
}
