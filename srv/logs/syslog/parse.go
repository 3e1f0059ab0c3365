// Package syslog receives syslog messages over UDP and TCP, and turns them into a level and a line of text.
//
// It takes RFC 3164 and RFC 5424, and on TCP both framings of RFC 6587. It refuses nothing: what it cannot parse is
// passed on as it came. Nothing in a message is trusted, so the host name and the tag stay part of the text.
package syslog

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gosyslog "github.com/leodido/go-syslog/v4"
	"github.com/leodido/go-syslog/v4/rfc5424"

	"missingos/srv/logs"
)

// A Parser parses one message at a time. The zero value is ready for use.
type Parser struct {
	machine gosyslog.Machine
	text    []byte
}

// Parse returns the level of a message and its text "HOST TAG[PID]: MESSAGE", as far as it has those parts. The
// sender's time stamp and the facility are left out. The text is valid until the next call, and while message is.
func (p *Parser) Parse(message []byte) (logs.Level, []byte) {
	message = bytes.TrimRight(message, "\r\n\x00")
	level, rest, ok := cutPriority(message)
	if !ok {
		return logs.Notice, message // RFC 3164, section 4.3.3
	}
	if bytes.HasPrefix(rest, []byte("1 ")) && p.parse5424(message) {
		return level, p.text
	}
	// RFC 3164 describes only what is usual, and programs leave out the host or the tag. A parser has to guess which
	// word is which, and loses text where it is wrong, so all after the time stamp is kept as it is.
	return level, cutTimestamp(rest)
}

func cutPriority(message []byte) (level logs.Level, rest []byte, ok bool) {
	const longest, highest = len("<191>"), 191
	end := bytes.IndexByte(message[:min(len(message), longest)], '>')
	if end < 2 || message[0] != '<' {
		return 0, nil, false
	}
	priority, err := strconv.ParseUint(string(message[1:end]), 10, 8)
	return logs.Emerg - logs.Level(priority%8), message[end+1:], err == nil && priority <= highest
}

// cutTimestamp removes "Jan  2 15:04:05 ", or the RFC 3339 time that rsyslog forwards in its place.
func cutTimestamp(text []byte) []byte {
	if stamp := "Aaa _0 00:00:00 "; hasShape(text, stamp) {
		return text[len(stamp):]
	}
	if word, rest, ok := bytes.Cut(text, []byte{' '}); ok && hasShape(word, "0000-00-00T00:00:00") {
		if len(bytes.TrimLeft(word, "0123456789-+:.TZ")) == 0 {
			return rest
		}
	}
	return text
}

// hasShape tells whether text begins with a shape, in which 0 is a digit, _ a digit or a space, and A or a a letter.
func hasShape(text []byte, shape string) bool {
	if len(text) < len(shape) {
		return false
	}
	for i, want := range []byte(shape) {
		c := text[i]
		digit := c >= '0' && c <= '9'
		switch {
		case want == c, want == '0' && digit, want == '_' && (digit || c == ' '):
		case (want == 'A' || want == 'a') && c >= want && c < want+26:
		default:
			return false
		}
	}
	return true
}

func (p *Parser) parse5424(message []byte) bool {
	if p.machine == nil {
		p.machine = rfc5424.NewMachine()
	}
	parsed, err := p.machine.Parse(message)
	m, ok := parsed.(*rfc5424.SyslogMessage)
	if err != nil || !ok {
		return false
	}
	text := p.text[:0]
	if m.Hostname != nil {
		text = append(append(text, *m.Hostname...), ' ')
	}
	if m.Appname != nil {
		text = append(text, *m.Appname...)
	}
	if m.ProcID != nil {
		text = append(append(append(text, '['), *m.ProcID...), ']')
	}
	if m.Appname != nil || m.ProcID != nil {
		text = append(text, ": "...)
	}
	if m.MsgID != nil {
		text = append(append(text, *m.MsgID...), ' ')
	}
	if m.StructuredData != nil {
		text = appendElements(text, structuredData(message))
	}
	if m.Message == nil {
		p.text = bytes.TrimSuffix(text, []byte{' '})
	} else {
		p.text = append(text, bytes.TrimPrefix([]byte(*m.Message), []byte("\ufeff"))...)
	}
	return true
}

// structuredData returns a message of RFC 5424 from its structured data on.
func structuredData(message []byte) []byte {
	const fieldsBefore = 6
	fields := bytes.SplitN(message, []byte{' '}, fieldsBefore+1)
	return fields[len(fields)-1]
}

var (
	elementForm   = regexp.MustCompile(`^\[([^ \]]+)((?: [^=]+="(?:[^"\\]|\\(?s:.))*")*)\]`)
	parameterForm = regexp.MustCompile(` ([^=]+)="((?:[^"\\]|\\(?s:.))*)"`)
	unescaper     = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\]`, `]`)
)

// appendElements writes structured data that the library has found valid, sorted by name. The library's own result is a
// map, and so has only the last value of a parameter that is repeated.
func appendElements(text, data []byte) []byte {
	var elements [][][]byte // each is a whole match, a name and a value
	for e := elementForm.FindSubmatch(data); e != nil; e = elementForm.FindSubmatch(data) {
		if data = data[len(e[0]):]; string(e[1]) != "timeQuality" { // it describes the time stamp, which is left out
			elements = append(elements, e)
		}
	}
	byName := func(a, b [][]byte) int { return bytes.Compare(a[1], b[1]) }
	slices.SortStableFunc(elements, byName)
	for _, e := range elements {
		text = append(append(text, '['), e[1]...)
		parameters := parameterForm.FindAllSubmatch(e[2], -1)
		slices.SortStableFunc(parameters, byName)
		for _, p := range parameters {
			text = strconv.AppendQuote(append(append(append(text, ' '), p[1]...), '='), unescaper.Replace(string(p[2])))
		}
		text = append(text, "] "...)
	}
	return text
}
