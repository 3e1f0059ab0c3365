package ctl

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strconv"
)

// setTail reads the flag --tail. As in Docker, a negative number means all.
func (o *composeOptions) setTail(text string) error {
	n, err := strconv.Atoi(text)
	switch {
	case text == "all" || err == nil && n < 0:
		o.tail = nil
	case err != nil:
		return errors.New("want a number, or all")
	default:
		o.tail = &n
	}
	return nil
}

// printTail reads a job's log up to its present end, and prints the last n lines of each task among those that choose
// returns. A log has a limit of size, so it fits into memory.
func (l *logs) printTail(n int, choose func(log []byte) []byte) error {
	var all bytes.Buffer
	env := l.env
	l.env = env.withStreams(nil, &all)
	err := l.look()
	l.env = env
	if err != nil {
		return err
	}
	return writeTail(env.Stdout, choose(all.Bytes()), n)
}

func writeTail(w io.Writer, log []byte, n int) error {
	var kept [][]byte
	for seen := map[string]int{}; len(log) > 0; {
		start := bytes.LastIndexByte(log[:len(log)-1], '\n') + 1
		task, _, _ := bytes.Cut(log[start:], []byte("|"))
		if seen[string(task)] < n {
			seen[string(task)]++
			kept = append(kept, log[start:])
		}
		log = log[:start]
	}
	slices.Reverse(kept)
	_, err := w.Write(bytes.Join(kept, nil))
	return err
}
