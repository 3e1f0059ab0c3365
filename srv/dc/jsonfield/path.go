package jsonfield

import (
	"bytes"
	"encoding/json"
	"iter"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/srv/dc"
)

// A Path names a field. The empty path is the whole document.
type Path []step

// A step selects a member of an object, or an element of an array if position is not negative.
type step struct {
	name     string
	position int
}

const space = " \t\r\n"

// ParsePath reads a path such as `.`, `.address.city`, `."first.name"`, `.point[0]` or `.items[].sku`. `[]` may be left
// out. The error is dc.Invalid.
func ParsePath(text string) (p Path, _ error) {
	ok := strings.HasPrefix(text, ".") && len(text) <= dc.MaxNameBytes && utf8.ValidString(text)
	rest := text
	if text == "." || strings.HasPrefix(text, ".[") {
		rest = text[1:]
	}
	for ok && rest != "" {
		if after, all := strings.CutPrefix(rest, "[]"); all && !strings.HasPrefix(after, "[") {
			rest = after
			continue
		}
		var s step
		s, rest, ok = takeStep(rest)
		p = append(p, s)
	}
	if !ok {
		return nil, dc.Errorf(dc.Invalid, "", "",
			`invalid field %.80q: expected up to %d bytes such as .email, .address.city, .point[0] or ."a.b"`,
			text, dc.MaxNameBytes)
	}
	return p, nil
}

func takeStep(text string) (_ step, rest string, ok bool) {
	switch {
	case text[0] == '[':
		digits, rest, closed := strings.Cut(text[1:], "]")
		n, err := strconv.ParseUint(digits, 10, 31)
		return step{position: int(n)}, rest, closed && err == nil
	case strings.HasPrefix(text, `."`):
		quoted := []byte(text[1:])
		if quoted = quoted[:stringEnd(quoted)]; !json.Valid(quoted) {
			return step{}, "", false
		}
		return step{string(unquote(quoted)), -1}, text[1+len(quoted):], true
	}
	end := len(text)
	if i := strings.IndexFunc(text[1:], endsName); i >= 0 {
		end = 1 + i
	}
	return step{text[1:end], -1}, text[end:], text[0] == '.' && end > 1
}

func endsName(r rune) bool { return r <= ' ' || strings.ContainsRune(`.[]"',|*`, r) }

// Values returns the distinct values of the field in order. An array stands for its elements, and objects are no
// values. There are none if doc is not JSON, or has more than dc.MaxKVIndexValues.
func (p Path) Values(doc []byte) (values []Value) {
	p.find(document(doc), func(raw []byte) {
		if len(values) > dc.MaxKVIndexValues {
			return
		}
		v, ok := encode(raw)
		if i, seen := slices.BinarySearch(values, v); ok && !seen {
			values = slices.Insert(values, i, v)
		}
	})
	if len(values) > dc.MaxKVIndexValues {
		return nil
	}
	return values
}

// Overfull tells whether Values leaves out a scalar of the field, because there are too many or a number is too long.
func (p Path) Overfull(doc []byte) (over bool) {
	distinct := map[Value]bool{}
	p.find(document(doc), func(raw []byte) {
		if !over && raw[0] != '{' && raw[0] != '[' {
			v, ok := encode(raw)
			distinct[v] = true
			over = !ok || len(distinct) > dc.MaxKVIndexValues
		}
	})
	return over
}

// Strings returns the strings in and below the field in full, in the order of the document. Names are left out.
func (p Path) Strings(doc []byte) (all []string) {
	p.find(document(doc), func(raw []byte) {
		for i := bytes.IndexByte(raw, '"'); i >= 0; i = bytes.IndexByte(raw, '"') {
			quoted := raw[i : i+stringEnd(raw[i:])]
			if raw = bytes.TrimLeft(raw[i+len(quoted):], space); len(raw) == 0 || raw[0] != ':' {
				all = append(all, string(unquote(quoted)))
			}
		}
	})
	return all
}

// Unfinished tells whether doc starts like an object or array, and is not JSON.
func Unfinished(doc []byte) bool {
	start := bytes.TrimLeft(doc, "\ufeff"+space)
	return len(start) > 0 && (start[0] == '{' || start[0] == '[') && document(doc) == nil
}

// document strips a byte order mark and white space. It returns nil unless the rest is one JSON value.
func document(doc []byte) []byte {
	doc = bytes.Trim(bytes.TrimPrefix(doc, []byte("\ufeff")), space)
	if !json.Valid(doc) || !utf8.Valid(doc) {
		return nil
	}
	return doc
}

// find visits the scalars and objects at the path in raw, which is valid JSON or nil. It enters an array directly in
// another only by position, so that the time depends on the length of the path and not on the depth of the document.
func (p Path) find(raw []byte, visit func([]byte)) {
	switch {
	case raw == nil:
	case raw[0] == '[':
		byPosition := len(p) > 0 && p[0].position >= 0
		for i, element := range children(raw) {
			if byPosition && i == p[0].position {
				p[1:].find(element, visit)
			} else if !byPosition && element[0] != '[' {
				p.find(element, visit)
			}
		}
	case len(p) == 0:
		visit(raw)
	case raw[0] == '{' && p[0].position < 0:
		p[1:].find(member(raw, p[0].name), visit)
	}
}

// member returns the last member of that name, as jq and Python do; nil if there is none.
func member(object []byte, name string) (found []byte) {
	named := false
	for i, child := range children(object) {
		if named {
			found = child
		}
		named = i%2 == 0 && string(unquote(child)) == name
	}
	return found
}

// children yields the elements of an array, or the names and values of an object in turn.
func children(raw []byte) iter.Seq2[int, []byte] {
	return func(yield func(int, []byte) bool) {
		for i, rest := 0, raw[1:len(raw)-1]; len(rest) > 0; {
			if separates(rest[0]) {
				rest = rest[1:]
				continue
			}
			end := valueEnd(rest)
			if !yield(i, rest[:end]) {
				return
			}
			i, rest = i+1, rest[end:]
		}
	}
}

func separates(c byte) bool { return c <= ' ' || c == ',' || c == ':' }

// valueEnd returns the length of the value that b starts with. A separator or the end of b must follow it.
func valueEnd(b []byte) (end int) {
	for depth := 0; end < len(b) && (depth > 0 || !separates(b[end])); end++ {
		switch b[end] {
		case '"':
			end += stringEnd(b[end:]) - 1
		case '[', '{':
			depth++
		case ']', '}':
			depth--
		}
	}
	return end
}

// stringEnd returns the length of the quoted string that b starts with; len(b) if it is not closed.
func stringEnd(b []byte) int {
	for i := 1; i < len(b); i++ {
		switch b[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return len(b)
}

// unquote decodes a valid JSON string.
func unquote(quoted []byte) []byte {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1]
	}
	var s string
	if err := json.Unmarshal(quoted, &s); err != nil {
		panic("jsonfield: a valid string does not decode: " + err.Error())
	}
	return []byte(s)
}
