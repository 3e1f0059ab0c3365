package ctl

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"regexp"
	"strings"

	"missingos/srv/dc/strict"
)

var bzip2Start = regexp.MustCompile(`^BZh[1-9]1AY&SY`)

// gunzipped returns the text of input that may be compressed with gzip. It names other formats that it knows.
func gunzipped(input io.Reader) (io.Reader, error) {
	r := bufio.NewReader(&stickyReader{r: input})
	_, _ = r.Peek(1) // more would wait for a stream's second row; an error comes again
	head, _ := r.Peek(r.Buffered())
	starts := func(magic string) bool { return strings.HasPrefix(string(head), magic) }
	var tool string
	switch {
	case starts("\x1f\x8b"):
		text, err := gzip.NewReader(r)
		return &wholeLines{text: bufio.NewReaderSize(text, strict.MaxLineBytes)}, err
	case starts("PK\x03\x04"):
		tool = "unzip -p; save a spreadsheet as CSV"
	case starts("\x28\xb5\x2f\xfd"):
		tool = "zstdcat"
	case starts("\xfd7zXZ\x00"):
		tool = "xzcat"
	case bzip2Start.Match(head):
		tool = "bzcat"
	default:
		return r, nil
	}
	return nil, fmt.Errorf("the input is compressed, and only gzip is read; unpack it with %s", tool)
}

// wholeLines leaves out the part of a line that a damaged file ends with, which would be loaded as a shorter value.
type wholeLines struct {
	text *bufio.Reader
	line []byte // what is left of it
	err  error
}

func (w *wholeLines) Read(p []byte) (n int, _ error) {
	for n < len(p) && (len(w.line) > 0 || w.err == nil) {
		if len(w.line) == 0 {
			switch w.line, w.err = w.text.ReadSlice('\n'); w.err {
			case nil, io.EOF:
			case bufio.ErrBufferFull:
				w.err = nil
			default:
				w.line, w.err = nil, fmt.Errorf("the gzip file is damaged or cut short: %w", w.err)
			}
		}
		copied := copy(p[n:], w.line)
		w.line, n = w.line[copied:], n+copied
	}
	if n > 0 {
		return n, nil
	}
	return 0, w.err
}
