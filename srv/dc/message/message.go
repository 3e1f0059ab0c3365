// Package message is the vocabulary of /dc/topics: a [Message], and the [Framing] by which messages stand in a file. It imports only the
// standard library and srv/dc. How messages are stored is package batch's.
package message

import (
	"bytes"
	"encoding/json"
	"strings"

	"missingos/srv/dc"
)

// A Message is what is published. Its slices are often parts of a larger buffer and must not be changed.
type Message struct {
	Value       []byte
	Key         []byte // empty: none
	Headers     []Header
	Priority    uint8 // up to dc.MaxTopicPriority; higher is delivered first
	TimestampMs int64 // the publisher's own, Unix milliseconds; 0: none
	Flags       Flags
	Stamped     bool // its topic has given its timestamp; see [Message.Stamp]

	// Given by the log.
	Partition uint32
	Offset    uint64
	TimeMs    int64 // when it was appended, by the log's clock
}

// A Header is a name and a text that travel with a message.
type Header struct {
	Name, Value string
	Null        bool // it has no value, not even an empty one; needs the flag HeaderList
}

// Check refuses a message that is beyond a limit (dc.TooLarge) or cannot stand in a file of framing f (dc.Invalid).
func (m *Message) Check(f Framing) error { return m.CheckUpTo(f, dc.MaxValueBytes) }

// CheckUpTo is [Message.Check] for a topic that takes values of up to limitBytes.
func (m *Message) CheckUpTo(f Framing, limitBytes int) error {
	headerBytes := 0
	for _, h := range m.Headers {
		headerBytes += len(h.Name) + len(h.Value) + 2
	}
	size := len(m.Key) + headerBytes + len(m.Value)
	switch {
	case m.Flags&Unrestricted != 0 && size > dc.MaxKeyBytes+dc.MaxTopicHeaderBytes+limitBytes:
		return tooLarge(size, limitBytes)
	case len(m.Value) > limitBytes:
		return tooLarge(len(m.Value), limitBytes)
	case m.Flags&Unrestricted != 0 && m.Priority == 0:
		return nil
	case len(m.Key) > dc.MaxKeyBytes:
		return dc.Errorf(dc.TooLarge, "", "", "key of %d bytes exceeds the limit of %d (MaxKeyBytes)", len(m.Key), dc.MaxKeyBytes)
	case headerBytes > dc.MaxTopicHeaderBytes:
		return dc.Errorf(dc.TooLarge, "", "", "headers of %d bytes exceed the limit of %d (MaxTopicHeaderBytes)", headerBytes, dc.MaxTopicHeaderBytes)
	case m.Priority > dc.MaxTopicPriority:
		return dc.Errorf(dc.Invalid, "", "", "a priority is 0 to %d (MaxTopicPriority), not %d", dc.MaxTopicPriority, m.Priority)
	case f == Line && bytes.IndexByte(m.Value, '\n') >= 0:
		return dc.Errorf(dc.Invalid, "", "", "the value has a newline in it: a message is one line, unless the topic's framing is length or json")
	}
	return nil
}

func tooLarge(n, limitBytes int) error {
	const exceeds = "message of at least %d bytes exceeds the limit of %d"
	const raise = "; the topic's max-message-bytes (max.message.bytes in Kafka) can be raised to %d MiB"
	switch limitBytes {
	case dc.MaxTopicMessageBytes:
		return dc.Errorf(dc.TooLarge, "", "", exceeds+" (MaxTopicMessageBytes), whatever the topic's "+
			"max-message-bytes; put the data in /dc/data and publish its path", n, limitBytes)
	case dc.MaxValueBytes:
		return dc.Errorf(dc.TooLarge, "", "", exceeds+" (MaxValueBytes)"+raise,
			n, limitBytes, dc.MaxTopicMessageBytes/dc.MiB)
	}
	return dc.Errorf(dc.TooLarge, "", "", exceeds+raise, n, limitBytes, dc.MaxTopicMessageBytes/dc.MiB)
}

// Field gives the string or number at a path such as .user.id of a JSON value, as a key. dc.Invalid if there is none.
func Field(value []byte, path string) ([]byte, error) {
	for name := range strings.SplitSeq(strings.TrimPrefix(path, "."), ".") {
		var object map[string]json.RawMessage
		_ = json.Unmarshal(value, &object) // what is no object has no such field
		value = object[name]
	}
	var text string
	var number json.Number
	if json.Unmarshal(value, &text) != nil && json.Unmarshal(value, &number) == nil {
		text = number.String()
	}
	if text == "" {
		return nil, dc.Errorf(dc.Invalid, "", "", "the topic's key is json:%s, and the message has no such string or number", path)
	}
	return []byte(text), nil
}
