package ctl

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"

	"missingos/srv/dc/magic"
)

// gunzipped returns the text of input that may be compressed with gzip. It names other formats that it knows.
func gunzipped(input io.Reader) (io.Reader, error) {
	r := bufio.NewReader(&stickyReader{r: input})
	_, _ = r.Peek(1) // more would wait for a stream's second row; an error comes again
	head, _ := r.Peek(r.Buffered())
	var tool string
	switch magic.Of(head) {
	case magic.Gzip:
		text, err := gzip.NewReader(r)
		return wholeLines(namingDamage(text)), err
	case magic.Zip:
		tool = "unzip -p; save a spreadsheet as CSV"
	case magic.Zstd:
		tool = "zstdcat"
	case magic.XZ:
		tool = "xzcat"
	case magic.Bzip2:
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
