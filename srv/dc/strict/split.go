package strict

import (
	"bytes"
	"encoding/json/jsontext"

	"missingos/srv/dc/lazyregexp"
)

// A Splitter cuts a stream of transactions into requests, wherever the writes end. A request is a line, or several
// lines if it is JSON that goes on in the next. It need not be valid: a bad line is a request too, so that it gets an
// answer of its own.
//
// A first request that is not valid JSON extends to the next line that starts a transaction. One malformed request
// of several lines, or one in UTF-16, thus stays one request.
type Splitter struct {
	// Max is the size of the largest request. A longer one is returned cut, but still longer than Max.
	Max int

	line     []byte // the start of a line whose end has not been written
	request  []byte // the complete lines of the current request
	depth    int    // brackets that they leave open
	last     byte   // their last byte that is not white space, or 0
	invalid  bool   // they are a first request that is not valid JSON
	notFirst bool
}

var (
	// A condition of /dc/lock can start with "fence" too, but that one is a number.
	startsTxn = lazyregexp.New(`(?i)^\{\s*"((if|do|else|base64)"|fence"\s*:\s*")`)
	// continuesJSON matches the start of every token but "{".
	continuesJSON = lazyregexp.New(`^([][},:"0-9-]|true|false|null)`)
)

// Split returns the requests that data completes. They do not share its bytes.
func (s *Splitter) Split(data []byte) (requests [][]byte) {
	for line := range bytes.Lines(data) {
		whole := line[len(line)-1] == '\n'
		if !whole || len(s.line) > 0 {
			s.line = s.grow(s.line, line)
			line = s.line
		}
		if whole {
			requests, s.line = s.addLine(requests, line[:min(len(line), s.Max+1)]), nil
		}
	}
	return requests
}

// Complete is like End if the pending text lacks only its newline. Otherwise it does nothing.
func (s *Splitter) Complete() [][]byte {
	if s.Len() == 0 {
		return nil
	}
	if text, err := Text(s.Pending()); err != nil || !jsontext.Value(text).IsValid() {
		return nil
	}
	return s.End()
}

// End returns the pending text as requests, complete or not.
func (s *Splitter) End() (requests [][]byte) {
	if requests, s.line = s.addLine(nil, s.line), nil; len(s.request) > 0 {
		requests = append(requests, s.take())
	}
	return requests
}

// Pending returns a copy of the text that is in no request yet.
func (s *Splitter) Pending() []byte { return append(bytes.Clone(s.request), s.line...) }

// Len returns the length of the pending text. White space after a request does not count.
func (s *Splitter) Len() int {
	if s.notFirst && len(s.request) == 0 && len(bytes.TrimLeft(s.line, Space)) == 0 {
		return 0
	}
	return len(s.request) + len(s.line)
}

// Malformed returns the pending whole lines if they are a first request that cannot become JSON, and otherwise nil.
func (s *Splitter) Malformed() []byte {
	if !s.invalid {
		return nil
	}
	return s.request
}

// InLine tells whether the text so far ends in the middle of a line.
func (s *Splitter) InLine() bool { return len(s.line) > 0 }

func (s *Splitter) addLine(requests [][]byte, line []byte) [][]byte {
	text := bytes.Trim(TrimBOM(line), Space)
	if len(text) == 0 && len(line) <= s.Max {
		if len(s.request) > 0 || !s.notFirst {
			s.request = s.grow(s.request, line)
		}
		return requests
	}
	if (s.last != 0 || s.invalid) && !s.continuedBy(text) {
		requests = append(requests, s.take())
	}
	s.request = s.grow(s.request, line)
	if len(line) > s.Max {
		return append(requests, s.take())
	}
	if s.invalid || s.scan(text) {
		return requests
	}
	if s.invalid = !s.notFirst && !jsontext.Value(TrimBOM(s.request)).IsValid(); s.invalid {
		return requests
	}
	return append(requests, s.take())
}

func (s *Splitter) continuedBy(text []byte) bool {
	switch {
	case startsTxn.Match(text):
		return false
	case !s.notFirst:
		return true
	case hasPrefix(text, "{"):
		return s.last == '[' || s.last == ','
	}
	return continuesJSON.Match(text)
}

// scan counts the brackets of a line, and tells whether the request can go on in the next.
func (s *Splitter) scan(text []byte) (open bool) {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case quoted:
			if c == '\\' {
				i++
			}
		case c == '{' || c == '[':
			s.depth++
		case c == '}' || c == ']':
			s.depth--
		}
	}
	s.last = text[len(text)-1]
	return s.depth > 0 && !quoted
}

func (s *Splitter) grow(text, more []byte) []byte {
	return append(text, more[:min(len(more), s.Max+1-len(text))]...)
}

func (s *Splitter) take() []byte {
	request := s.request
	*s = Splitter{Max: s.Max, notFirst: true}
	return request
}

// A SavedSplitter is a [Splitter] that can be encoded.
type SavedSplitter struct {
	Line, Request     []byte `json:",omitempty"`
	Depth             int    `json:",omitempty"`
	Last              byte   `json:",omitempty"`
	Invalid, NotFirst bool   `json:",omitempty"`
}

// Save describes s for [Splitter.Restore].
func (s *Splitter) Save() SavedSplitter {
	return SavedSplitter{s.line, s.request, s.depth, s.last, s.invalid, s.notFirst}
}

// Restore continues the splitter that was saved. Max stays.
func (s *Splitter) Restore(saved SavedSplitter) {
	*s = Splitter{s.Max, saved.Line, saved.Request, saved.Depth, saved.Last, saved.Invalid, saved.NotFirst}
}
