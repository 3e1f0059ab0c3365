package kvfs

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// formats are the ways in which a scan writes a row.
var formats = map[string]func(b []byte, p client.KVPair, keysOnly bool) []byte{"json": appendJSON, "tsv": appendTSV, "binary": appendFrame}

// jsonRow is a row in JSON lines. What is not UTF-8 is base64, in key64 or value64.
type jsonRow struct {
	Key, Value     string
	Key64, Value64 []byte
}

func appendJSON(b []byte, p client.KVPair, keysOnly bool) []byte {
	b = append(appendMembers(append(b, '{'), p, keysOnly), `,"version":`...)
	return append(strconv.AppendUint(b, uint64(p.Revision), 10), "}\n"...)
}

func appendMembers(b []byte, p client.KVPair, keysOnly bool) []byte {
	if b = appendMember(b, "key", []byte(p.Key)); keysOnly {
		return b
	}
	return appendMember(append(b, ','), "value", p.Value)
}

func appendMember(b []byte, name string, v []byte) []byte {
	switch b = append(append(b, '"'), name...); {
	case !slices.ContainsFunc(v, func(c byte) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }):
		return append(append(append(b, `":"`...), v...), '"')
	case !utf8.Valid(v):
		return append(base64.StdEncoding.AppendEncode(append(b, `64":"`...), v), '"')
	}
	quoted, _ := json.Marshal(string(v))
	return append(append(b, `":`...), quoted...)
}

var (
	tsvEscape   = strings.NewReplacer("\\", "\\\\", "\t", "\\t", "\n", "\\n", "\r", "\\r")
	tsvUnescape = strings.NewReplacer("\\\\", "\\", "\\t", "\t", "\\n", "\n", "\\r", "\r")
)

// appendTSV writes KEY<TAB>VALUE; one newline at the end of the value is left out, so that what `echo v > key` made reads as v.
func appendTSV(b []byte, p client.KVPair, keysOnly bool) []byte {
	b = append(b, tsvEscape.Replace(p.Key)...)
	if !keysOnly {
		b = append(append(b, '\t'), tsvEscape.Replace(string(bytes.TrimSuffix(p.Value, []byte{'\n'})))...)
	}
	return append(b, '\n')
}

// A frame is the lengths of key and value, four bytes each, big-endian, and then the two.
const frameHead = 8

func appendFrame(b []byte, p client.KVPair, _ bool) []byte {
	b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, uint32(len(p.Key))), uint32(len(p.Value)))
	return append(append(b, p.Key...), p.Value...)
}

// recordBytes is how long the frame or line is that text begins with; more than its length if that is not whole.
func recordBytes(text []byte, framed bool) int {
	if framed && len(text) >= frameHead {
		return frameHead + int(binary.BigEndian.Uint32(text)) + int(binary.BigEndian.Uint32(text[4:]))
	}
	if end := bytes.IndexByte(text, '\n'); end >= 0 && !framed {
		return end + 1
	}
	return len(text) + 1
}

// parseFrame gives a pair that shares its bytes.
func parseFrame(frame []byte) (client.KVPair, error) {
	if recordBytes(frame, true) != len(frame) {
		return client.KVPair{}, dc.Errorf(dc.Invalid, "", "", "the frame is cut short")
	}
	end := frameHead + binary.BigEndian.Uint32(frame)
	return client.KVPair{Key: string(frame[frameHead:end]), Value: frame[end:]}, nil
}

// parseLine reads {"key":..,"value":..} or KEY<TAB>VALUE. The pair may share the line's bytes.
func parseLine(line []byte) (client.KVPair, error) {
	if line = bytes.TrimSuffix(line, []byte{'\n'}); line[0] == '{' {
		var r jsonRow
		if err := json.Unmarshal(line, &r); err != nil {
			return client.KVPair{}, dc.Errorf(dc.Invalid, "", "", "not JSON: %w", err)
		}
		if r.Key = cmp.Or(r.Key, string(r.Key64)); r.Key == "" {
			return client.KVPair{}, dc.Errorf(dc.Invalid, "", "", `no "key"`)
		}
		return client.KVPair{Key: r.Key, Value: []byte(cmp.Or(r.Value, string(r.Value64)))}, nil
	}
	key, value, ok := bytes.Cut(line, []byte{'\t'})
	switch {
	case !ok:
		return client.KVPair{}, dc.Errorf(dc.Invalid, "", "", `neither {"key":..,"value":..} nor KEY<TAB>VALUE: %.60q`, line)
	case bytes.IndexByte(line, '\\') < 0:
		return client.KVPair{Key: string(key), Value: value}, nil
	}
	return client.KVPair{Key: tsvUnescape.Replace(string(key)), Value: []byte(tsvUnescape.Replace(string(value)))}, nil
}
