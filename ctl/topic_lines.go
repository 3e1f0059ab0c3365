package ctl

import (
	"bytes"
	"encoding/json"
	"io"
	"slices"

	"missingos/srv/dc/strict"
)

// textLines is someLines for text as editors save it. It decodes UTF-16 and removes byte order marks and the CR of
// CRLF. A blank line is an empty message, except in JSON lines, where it cannot be a message and is skipped. The
// first line that is not blank tells which it is.
func textLines(r io.Reader, fn func([][]byte) error) error {
	var held [][]byte // blank lines at the start
	var decided, isJSON bool
	blank := func(line []byte) bool { return len(bytes.TrimSpace(line)) == 0 }
	pass := func(lines [][]byte) error {
		if isJSON {
			lines = slices.DeleteFunc(lines, blank)
		}
		for some := range slices.Chunk(lines, publishLines) {
			if err := fn(some); err != nil {
				return err
			}
		}
		return nil
	}
	err := someLines(strict.NewReader(r), func(lines [][]byte) error {
		for i, line := range lines {
			lines[i] = bytes.TrimSuffix(strict.TrimBOM(line), []byte("\r"))
			if !decided && !blank(lines[i]) {
				decided, isJSON = true, bytes.TrimSpace(lines[i])[0] == '{' && json.Valid(lines[i])
			}
		}
		if decided = decided || len(held) >= publishLines; decided {
			lines, held = append(held, lines...), nil
			return pass(lines)
		}
		for _, line := range lines {
			held = append(held, bytes.Clone(line))
		}
		return nil
	})
	if err != nil {
		return err
	}
	return pass(held)
}
