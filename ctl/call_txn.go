package ctl

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// callTxn is call for a txn file. It prints the answers while it reads the input, which can therefore be endless.
func callTxn(env *Env, path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	c := txnCall{file: f, answers: bufio.NewReaderSize(f, 64*dc.KiB), out: bufio.NewWriter(env.Stdout)}
	input, splitter := strict.NewReader(env.Stdin), strict.Splitter{Max: dc.MaxCommandBytes}
	var requests [][]byte
	for chunk, end := make([]byte, 64*dc.KiB), false; !end; {
		n, err := input.Read(chunk)
		if end = errors.Is(err, io.EOF); err != nil && !end {
			return err
		}
		if requests = append(requests, splitter.Split(chunk[:n])...); end {
			requests = append(requests, splitter.End()...)
		}
		// The first request waits for a second one, because a refusal of a single request is an errno.
		if end || c.answered+len(requests) > 1 {
			if err := c.exchange(requests); err != nil {
				return err
			}
			requests = nil
		}
	}
	if c.failed > 0 {
		return fmt.Errorf(`%d of %d requests failed: see the answers with "error"`, c.failed, c.answered)
	}
	return nil
}

type txnCall struct {
	file             *os.File
	answers          *bufio.Reader
	out              *bufio.Writer
	answered, failed int
}

// exchange writes requests and prints their answers.
func (c *txnCall) exchange(requests [][]byte) error {
	var text []byte
	for _, r := range requests {
		text = append(append(text, bytes.TrimSuffix(r, []byte("\n"))...), '\n')
	}
	if _, err := c.file.Write(text); err != nil {
		return err
	}
	for {
		line, err := c.answers.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return c.out.Flush()
		} else if err != nil {
			return cmp.Or(c.out.Flush(), err)
		}
		if c.answered++; bytes.HasPrefix(line, []byte(`{"error":`)) {
			c.failed++
		}
		_, _ = c.out.Write(line) // Flush reports an error
	}
}
