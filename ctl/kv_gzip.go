package ctl

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"regexp"
	"strings"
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
		return wholeLines(namingDamage(text)), err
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

func namingDamage(text *gzip.Reader) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		n, err := text.Read(p)
		if err != nil && err != io.EOF {
			err = fmt.Errorf("the gzip file is damaged or cut short: %w", err)
		}
		return n, err
	})
}
