package ctl

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// maxItemBytes is Linux's limit on one argument, with its final NUL.
const maxItemBytes = 128 * dc.KiB

// readItems reads the input of xargs: strings that end with NUL, byte for byte, or else the lines of a text.
// It stops when yield returns false.
func readItems(r io.Reader, null bool, yield func(item string) bool) error {
	end, unit := byte(0), "item"
	if !null {
		r, end, unit = strict.NewReader(r), '\n', "line"
	}
	in := bufio.NewReaderSize(r, maxItemBytes)
	for n := 1; ; n++ {
		raw, err := in.ReadSlice(end)
		item := bytes.TrimSuffix(raw, []byte{end})
		if !null {
			item = bytes.TrimSuffix(item, []byte{'\r'})
		}
		switch {
		case bytes.IndexByte(item, 0) >= 0:
			return fmt.Errorf("line %d of the input contains a NUL byte; did you mean -0?", n)
		case !null && n == 1 && err != nil && bytes.IndexByte(item, '\r') >= 0:
			return errors.New(`the input's lines end with CR alone; convert them with tr '\r' '\n', or use -0`)
		case errors.Is(err, bufio.ErrBufferFull):
			return fmt.Errorf("%s %d of the input is too long for an argument: the limit is %d KiB (maxItemBytes)",
				unit, n, maxItemBytes/dc.KiB)
		case err != nil && !errors.Is(err, io.EOF):
			return err
		case len(item) > 0 || null && len(raw) > 0:
			if !yield(string(item)) {
				return nil
			}
		}
		if err != nil {
			return nil
		}
	}
}
