package message

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"missingos/srv/dc"
)

// A Framing says how messages stand in a file. The numbers are stored, and so is how many bytes each batch takes in its framing: what Append writes
// must never change, which is why it does not use encoding/json.
type Framing uint8

// The framings.
const (
	Line   Framing = iota // the value and a newline
	Length                // the value's length in four bytes, big endian, and the value
	JSON                  // an object with value, key, headers and so on, and a newline
)

const (
	lengthBytes = 4
	// MaxJSONBytes bounds a message in JSON, where a byte may take six.
	MaxJSONBytes = 7 * dc.MaxValueBytes
)

var framingNames = []string{"line", "length", "json"}

// ParseFraming is the inverse of String; dc.Invalid for another word.
func ParseFraming(word string) (Framing, error) {
	if i := slices.Index(framingNames, word); i >= 0 {
		return Framing(i), nil
	}
	return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a framing; say line, length or json", word)
}

func (f Framing) String() string { return framingNames[f] }

// Append appends a message's frame to dst.
func (f Framing) Append(dst []byte, m *Message) []byte {
	switch f {
	case Length:
		return append(binary.BigEndian.AppendUint32(dst, uint32(len(m.Value))), m.Value...)
	case JSON:
		return AppendFields(append(dst, '{'), m)
	}
	return append(append(dst, m.line()...), '\n')
}

// line returns the value as one line. A last newline is left out, and each other one becomes a backslash and an n.
func (m *Message) line() []byte {
	if m.Flags&Unrestricted == 0 {
		return m.Value
	}
	return bytes.ReplaceAll(bytes.TrimSuffix(m.Value, []byte{'\n'}), []byte{'\n'}, []byte(`\n`))
}

// Size is how many bytes Append appends.
func (f Framing) Size(m *Message) int {
	switch f {
	case Length:
		return lengthBytes + len(m.Value)
	case JSON:
		return len(f.Append(nil, m))
	}
	return len(m.line()) + 1
}

// Cut gives the content of the frame that data begins with, and the bytes that the frame takes: 0 if it is not complete. dc.TooLarge as soon as it is
// known to be.
func (f Framing) Cut(data []byte) (content []byte, size int, err error) {
	return f.CutUpTo(data, dc.MaxValueBytes)
}

// MaxContentBytes bounds the content of a frame in a topic that takes values of up to limitBytes.
func (f Framing) MaxContentBytes(limitBytes int) int {
	if f == JSON {
		return MaxJSONBytes / dc.MaxValueBytes * limitBytes
	}
	return limitBytes
}

// CutUpTo is [Framing.Cut] for a topic that takes values of up to limitBytes.
func (f Framing) CutUpTo(data []byte, limitBytes int) (content []byte, size int, err error) {
	if f == Length {
		if len(data) < lengthBytes {
			return nil, 0, nil
		}
		n := binary.BigEndian.Uint32(data)
		if n > uint32(limitBytes) {
			return nil, 0, dc.Errorf(dc.TooLarge, "", "", "%w; the topic's framing is length: four bytes, big endian, come before each message",
				tooLarge(int(n), limitBytes))
		}
		if size = lengthBytes + int(n); size > len(data) {
			return nil, 0, nil
		}
		return data[lengthBytes:size], size, nil
	}
	content, _, complete := bytes.Cut(data, []byte{'\n'})
	switch {
	case len(content) > f.MaxContentBytes(limitBytes):
		return nil, 0, tooLarge(len(content), limitBytes)
	case !complete:
		return nil, 0, nil
	}
	return content, len(content) + 1, nil
}

// AppendFields ends a JSON object, and its line, with what was published of m. A value that is not UTF-8 is "base64".
func AppendFields(dst []byte, m *Message) []byte {
	if m.Flags&BinaryKey != 0 {
		dst = append(appendBase64(append(dst, `"key_base64":`...), m.Key), ',')
	} else if m.HasKey() {
		dst = append(appendString(append(dst, `"key":`...), m.Key), ',')
	}
	if m.Flags&HeaderList != 0 {
		dst = appendHeaderList(dst, m.Headers)
	} else if len(m.Headers) > 0 {
		dst = append(dst, `"headers":{`...)
		for _, h := range m.Headers {
			dst = append(appendString(append(appendString(dst, h.Name), ':'), h.Value), ',')
		}
		dst = append(dst[:len(dst)-1], "},"...)
	}
	if m.Priority > 0 {
		dst = append(strconv.AppendUint(append(dst, `"priority":`...), uint64(m.Priority), 10), ',')
	}
	if m.TimestampMs != 0 || m.Flags&ZeroTimestamp != 0 {
		dst = append(AppendTime(append(dst, `"timestamp":`...), m.TimestampMs), ',')
	}
	return append(appendValue(dst, m.Value, m.Flags&NullValue != 0), "}\n"...)
}

func appendValue(dst, value []byte, null bool) []byte {
	switch {
	case null:
		return append(dst, `"value":null`...)
	case utf8.Valid(value):
		return appendString(append(dst, `"value":`...), value)
	}
	return appendBase64(append(dst, `"base64":`...), value)
}

func appendBase64(dst, b []byte) []byte {
	return append(base64.StdEncoding.AppendEncode(append(dst, '"'), b), '"')
}

// appendHeaderList appends "headers" with the last value of each name, if that is text, and "header_list" with all.
func appendHeaderList(dst []byte, headers []Header) []byte {
	last := make(map[string]int, len(headers))
	for i, h := range headers {
		last[h.Name] = i
	}
	dst = append(dst, `"headers":{`...)
	for i, h := range headers {
		if last[h.Name] == i && h.isText() {
			dst = append(appendString(append(appendString(dst, h.Name), ':'), h.Value), ',')
		}
	}
	dst = append(bytes.TrimSuffix(dst, []byte{','}), `},"header_list":[`...)
	for _, h := range headers {
		dst = append(appendString(append(dst, `{"name":`...), h.Name), ',')
		dst = append(appendValue(dst, []byte(h.Value), h.Null), "},"...)
	}
	return append(bytes.TrimSuffix(dst, []byte{','}), "],"...)
}

// AppendTime appends Unix milliseconds as a JSON string of RFC 3339.
func AppendTime(dst []byte, ms int64) []byte {
	return time.UnixMilli(ms).UTC().AppendFormat(dst, `"2006-01-02T15:04:05.000Z"`)
}

// appendString escapes what RFC 8259, section 7, requires.
func appendString[S string | []byte](dst []byte, s S) []byte {
	dst = append(dst, '"')
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"' || c == '\\':
			dst = append(dst, '\\', c)
		case c == '\n':
			dst = append(dst, `\n`...)
		case c < ' ':
			dst = fmt.Appendf(dst, `\u%04x`, c)
		default:
			dst = append(dst, c)
		}
	}
	return append(dst, '"')
}
