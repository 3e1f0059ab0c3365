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
	"time"
	"unicode/utf8"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// formats are the ways in which a scan writes a row.
var formats = map[string]func(b []byte, p client.KVPair, keysOnly bool) []byte{
	"json": appendJSON, "tsv": appendTSV, "tsv-exact": appendExactTSV, "binary": appendFrame,
}

func appendJSON(b []byte, p client.KVPair, keysOnly bool) []byte {
	b = append(appendMembers(append(b, '{'), p, keysOnly), `,"version":`...)
	if b = strconv.AppendUint(b, uint64(p.Revision), 10); !p.Expires.IsZero() {
		b = append(appendExpiry(append(b, `,"expires":"`...), p.Expires), '"')
	}
	return append(b, "}\n"...)
}

func appendExpiry(b []byte, at time.Time) []byte {
	return at.UTC().AppendFormat(b, "2006-01-02T15:04:05.000Z")
}

func parseExpiry(text string) (time.Time, error) {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || at.Unix() < 0 {
		return at, dc.Errorf(dc.Invalid, "", "",
			"expires: expected a time such as 2030-01-02T15:04:05Z, not %.40q", text)
	}
	return at, nil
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
	p.Value = bytes.TrimSuffix(p.Value, []byte{'\n'})
	return appendExactTSV(b, p, keysOnly)
}

// appendExactTSV writes a line that a load turns into the same row.
func appendExactTSV(b []byte, p client.KVPair, keysOnly bool) []byte {
	b = append(b, tsvEscape.Replace(p.Key)...)
	if !keysOnly {
		b = append(append(b, '\t'), tsvEscape.Replace(string(p.Value))...)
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
	line = strict.TrimBOM(line)
	// JSON may be indented, but a key in TSV may start with a space too.
	text := bytes.TrimLeft(line, " \t")
	if bytes.HasPrefix(line, []byte("{")) || bytes.HasPrefix(text, []byte(`{"`)) ||
		bytes.HasPrefix(text, []byte("{")) && !bytes.ContainsRune(text, '\t') {
		return parseJSONRow(line)
	}
	return parseTSVRow(line)
}

// jsonRow is a row in JSON lines. What is not UTF-8 is base64, in key64 or value64. A nil field is missing.
type jsonRow struct {
	Key     *string `json:"key"`
	Key64   *[]byte `json:"key64"`
	Value   *string `json:"value"`
	Value64 *[]byte `json:"value64"`
	Expires *string `json:"expires"`

	// Scans and watches print these. A loaded row gets a new version.
	Version  uint64  `json:"version"`
	Revision uint64  `json:"revision"`
	Op       *string `json:"op"`
}

func parseJSONRow(line []byte) (client.KVPair, error) {
	r, err := strict.JSON[jsonRow](strict.TrimLine(line))
	if err != nil {
		return client.KVPair{}, cmp.Or(notJSONLines(line), err)
	}
	if r.Op != nil && *r.Op != "put" {
		return client.KVPair{}, dc.Errorf(dc.Invalid, "", "", `"op" is %.20q, but a load can only put rows`, *r.Op)
	}
	key, err := textOrBase64("key", r.Key, r.Key64)
	if err != nil {
		return client.KVPair{}, err
	}
	if len(key) == 0 {
		return client.KVPair{}, dc.Errorf(dc.Invalid, "", "", `"key" is empty`)
	}
	p := client.KVPair{Key: string(key)}
	if p.Value, err = textOrBase64("value", r.Value, r.Value64); err == nil && r.Expires != nil {
		p.Expires, err = parseExpiry(*r.Expires)
	}
	return p, err
}

// notJSONLines explains a line that starts a JSON array, or an object that goes on in the next line.
func notJSONLines(line []byte) error {
	switch line = bytes.TrimSpace(strict.TrimBOM(line)); {
	case bytes.HasPrefix(line, []byte("[")):
		return dc.Errorf(dc.Invalid, "", "",
			"this is a JSON array, but each row must be an object on a line of its own; convert it with jq -c '.[]'")
	case bytes.HasPrefix(line, []byte("{")) && !bytes.Contains(line, []byte("}")):
		return dc.Errorf(dc.Invalid, "", "",
			"the JSON object does not end on this line; if it is indented over several lines, convert it with jq -c .")
	}
	return nil
}

func textOrBase64(field string, text *string, decoded *[]byte) ([]byte, error) {
	switch {
	case text != nil && decoded != nil:
		return nil, dc.Errorf(dc.Invalid, "", "", `"%s" and "%[1]s64" exclude each other`, field)
	case text != nil:
		return []byte(*text), nil
	case decoded != nil:
		return *decoded, nil
	}
	return nil, dc.Errorf(dc.Invalid, "", "", "no %q", field)
}

func parseTSVRow(line []byte) (client.KVPair, error) {
	line = strict.TrimLine(line)
	key, value, ok := bytes.Cut(line, []byte{'\t'})
	_, afterCR, _ := bytes.Cut(line, []byte{'\r'})
	switch {
	case !ok:
		return client.KVPair{}, cmp.Or[error](notJSONLines(line),
			dc.Errorf(dc.Invalid, "", "", `neither {"key":..,"value":..} nor KEY<TAB>VALUE: %.60q`, line))
	case bytes.ContainsRune(afterCR, '\t'): // several rows, which would be loaded as one
		return client.KVPair{}, dc.Errorf(dc.Invalid, "", "",
			`lines must end in LF or CRLF, not in CR alone; write a CR in a key or value as \r`)
	case bytes.IndexByte(line, '\\') < 0:
		return client.KVPair{Key: string(key), Value: value}, nil
	}
	return client.KVPair{Key: tsvUnescape.Replace(string(key)), Value: []byte(tsvUnescape.Replace(string(value)))}, nil
}
