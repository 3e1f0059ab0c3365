package message

import (
	"slices"
	"unicode/utf8"
)

// Flags keep distinctions that Kafka's records make and the mount does not. They are stored, and need the format of
// 0.13.
type Flags uint8

// The flags.
const (
	NullValue     Flags = 1 << iota // there is no value
	EmptyValue                      // the value is empty, and does not delete its key
	EmptyKey                        // there is a key, and it is empty
	BinaryKey                       // the key is not UTF-8
	HeaderList                      // a JSON object of strings cannot hold the headers; see [NeedsList]
	ZeroTimestamp                   // a TimestampMs of 0 is meant as a time
	NoTimestamp                     // the publisher said that there is none, so the log's time does not stand in
	// Unrestricted marks a record that the mount would refuse: its value has a newline, or its key or headers are
	// large. Only their sum is limited. It needs the format of 0.14.
	Unrestricted
)

// HasKey tells whether the message has a key, which may be empty.
func (m *Message) HasKey() bool { return len(m.Key) > 0 || m.Flags&EmptyKey != 0 }

// Deletes tells whether compaction takes the message for the deletion of its key.
func (m *Message) Deletes() bool { return len(m.Value) == 0 && m.Flags&EmptyValue == 0 }

// Timestamp returns the publisher's time, or else the log's, in Unix milliseconds. It is -1 with NoTimestamp.
func (m *Message) Timestamp() int64 {
	switch {
	case m.Flags&NoTimestamp != 0:
		return -1
	case m.UsesLogTime():
		return m.TimeMs
	}
	return m.TimestampMs
}

// UsesLogTime tells whether the publisher has said nothing about the message's time.
func (m *Message) UsesLogTime() bool {
	return m.TimestampMs == 0 && m.Flags&(ZeroTimestamp|NoTimestamp) == 0
}

// Stamp makes the time of the append the message's timestamp, whatever the publisher has said.
func (m *Message) Stamp() {
	m.TimestampMs, m.Flags, m.Stamped = 0, m.Flags&^(ZeroTimestamp|NoTimestamp), true
}

// NeedsList tells whether a name is repeated, or a value is null or not UTF-8.
func NeedsList(headers []Header) bool {
	names := make([]string, 0, 16)
	for _, h := range headers {
		if !h.isText() {
			return true
		}
		names = append(names, h.Name)
	}
	slices.Sort(names)
	return len(slices.Compact(names)) < len(headers)
}

func (h Header) isText() bool { return !h.Null && utf8.ValidString(h.Value) }
