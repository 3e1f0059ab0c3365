package strict

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"unicode/utf16"
	"unicode/utf8"

	"missingos/srv/dc"
)

// Space is the white space that separates words. Other Unicode spaces can be part of a name.
const Space = " \t\r\n\v\f"

// Byte order marks.
const (
	bomUTF8    = "\xef\xbb\xbf"
	bomUTF16LE = "\xff\xfe"
	bomUTF16BE = "\xfe\xff"
	bomUTF32LE = "\xff\xfe\x00\x00"
	bomUTF32BE = "\x00\x00\xfe\xff"
)

// Text returns a whole request without its byte order mark, converted to UTF-8 if the mark says UTF-16. It does not
// validate UTF-8, because keys and names can be any bytes. The result may share the bytes of request.
func Text(request []byte) ([]byte, error) {
	if utf16Order(request) != nil {
		return io.ReadAll(NewReader(bytes.NewReader(request)))
	}
	return TrimBOM(request), CheckEncoding(request)
}

// TrimBOM removes UTF-8 byte order marks from the start of text.
func TrimBOM(text []byte) []byte {
	for hasPrefix(text, bomUTF8) {
		text = text[len(bomUTF8):]
	}
	return text
}

// TrimLine returns a line without its byte order mark and its LF or CRLF. A mark can start any line, because files
// get concatenated.
func TrimLine(line []byte) []byte {
	return bytes.TrimRight(TrimBOM(line), "\r\n")
}

// CheckEncoding refuses text that starts like UTF-16 or UTF-32.
func CheckEncoding(start []byte) error {
	switch {
	case hasPrefix(start, bomUTF32LE), hasPrefix(start, bomUTF32BE):
		return invalid("the text is UTF-32; save it as UTF-8, or convert it with iconv -f UTF-32 -t UTF-8")
	case utf16Order(start) != nil:
		return invalid("the text is UTF-16; save it as UTF-8, or convert it with iconv -f UTF-16 -t UTF-8")
	case everyOtherByteIsNUL(start):
		return invalid("the text looks like UTF-16 without a byte order mark; save it as UTF-8")
	}
	return nil
}

// NewReader is [Text] for a stream. It passes on what r has without waiting for more, except that UTF-16 is passed
// on in whole lines, so that an error never leaves the consumer with half a line.
func NewReader(r io.Reader) io.Reader {
	return &textReader{in: bufio.NewReader(r)}
}

type textReader struct {
	in      *bufio.Reader
	started bool
	order   binary.ByteOrder // of UTF-16; nil for UTF-8
	lines   int              // decoded so far
	decoded bytes.Buffer
	err     error // to return when decoded is empty
}

func (t *textReader) Read(p []byte) (int, error) {
	if !t.started {
		t.started, t.err = true, t.readBOM()
	}
	if t.err == nil && t.order == nil {
		return t.in.Read(p)
	}
	for t.err == nil && (t.decoded.Len() == 0 || t.decoded.Len() < len(p) && t.hasLine()) {
		t.err = t.decodeLine()
	}
	if t.decoded.Len() > 0 {
		return t.decoded.Read(p)
	}
	return 0, t.err
}

func (t *textReader) readBOM() error {
	start, err := t.in.Peek(1)
	if err != nil {
		return err
	}
	if start[0] == 0 || start[0] >= bomUTF8[0] {
		if _, err := t.in.Peek(len(bomUTF32LE)); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
	}
	start, _ = t.in.Peek(t.in.Buffered())
	if t.order = utf16Order(start); t.order != nil {
		_, err = t.in.Discard(len(bomUTF16LE))
	} else if err = CheckEncoding(start); err == nil {
		_, err = t.in.Discard(len(start) - len(TrimBOM(start)))
	}
	return err
}

// hasLine tells whether another line of UTF-16 can be decoded without waiting for input.
func (t *textReader) hasLine() bool {
	ahead, _ := t.in.Peek(t.in.Buffered())
	for ; len(ahead) >= 2; ahead = ahead[2:] {
		if t.order.Uint16(ahead) == '\n' {
			return true
		}
	}
	return false
}

// decodeLine decodes one line of UTF-16, or nothing if it fails. The decoder of golang.org/x/text does not fit here:
// it replaces what is invalid with U+FFFD instead of reporting it.
func (t *textReader) decodeLine() error {
	whole := t.decoded.Len()
	for t.decoded.Len()-whole < MaxLineBytes {
		r, err := t.readRune()
		if err != nil {
			if !errors.Is(err, io.EOF) {
				t.decoded.Truncate(whole)
			}
			return err
		}
		if t.decoded.WriteRune(r); r == '\n' {
			t.lines++
			return nil
		}
	}
	t.decoded.Truncate(whole)
	return invalid("line %d is longer than %d bytes (MaxLineBytes)", t.lines+1, MaxLineBytes)
}

// MaxLineBytes bounds a line or CSV record that is held in memory. No valid row or message is that long.
const MaxLineBytes = 8 * dc.MaxValueBytes

func (t *textReader) readRune() (rune, error) {
	units, err := t.in.Peek(2)
	if len(units) == 0 {
		return 0, err
	}
	if err == nil {
		r := rune(t.order.Uint16(units))
		if !utf16.IsSurrogate(r) {
			_, err = t.in.Discard(2)
			return r, err
		}
		if units, err = t.in.Peek(4); err == nil {
			if r = utf16.DecodeRune(r, rune(t.order.Uint16(units[2:]))); r != utf8.RuneError {
				_, err = t.in.Discard(4)
				return r, err
			}
		}
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	return 0, invalid("line %d: invalid UTF-16: half a character", t.lines+1)
}

// utf16Order returns the byte order that a UTF-16 mark at the start of text names, or nil.
func utf16Order(text []byte) binary.ByteOrder {
	switch {
	case hasPrefix(text, bomUTF16LE) && !hasPrefix(text, bomUTF32LE):
		return binary.LittleEndian
	case hasPrefix(text, bomUTF16BE):
		return binary.BigEndian
	}
	return nil
}

// everyOtherByteIsNUL tells whether text starts like two to four Latin characters in UTF-16.
func everyOtherByteIsNUL(text []byte) bool {
	text = text[:min(len(text), 8)]
	for i := 1; i < len(text); i++ {
		if (text[i] == 0) == (text[i-1] == 0) {
			return false
		}
	}
	return len(text) >= 4
}

func hasPrefix(text []byte, prefix string) bool {
	return len(text) >= len(prefix) && string(text[:len(prefix)]) == prefix
}

func invalid(format string, args ...any) error {
	return dc.Errorf(dc.Invalid, "", "", format, args...)
}
