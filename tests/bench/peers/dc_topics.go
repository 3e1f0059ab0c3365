package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// clientTopic is a topic through srv/client.
type clientTopic struct {
	*client.Topics
	d client.Descriptor
}

func (t clientTopic) open(ctx context.Context, name string) (_ channel, err error) {
	if t.d, err = t.Create(ctx, name, 0o755); err != nil {
		return nil, err
	}
	return t, t.CreateGroup(ctx, t.d, "g")
}

func (t clientTopic) publish(ctx context.Context, values [][]byte) error {
	out := make([]client.Outgoing, len(values))
	for i, v := range values {
		out[i].Value = v
	}
	return t.Publish(ctx, t.d, out)
}

func (t clientTopic) follow(ctx context.Context, got func(n int) bool) error {
	err := t.Follow(ctx, t.d, nil, true, func(ms []message.Message, _ message.Framing) error {
		if !got(len(ms)) {
			return io.EOF
		}
		return nil
	})
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (t clientTopic) consume(ctx context.Context, atOnce int, got func(n int) bool) error {
	c := t.Consumer(t.d, "g")
	for more := true; more; {
		ms, err := c.Next(ctx, atOnce)
		if err != nil {
			return err
		}
		for _, m := range ms {
			c.Done(m.ID)
		}
		more = got(len(ms))
	}
	_, err := c.Take(ctx, 0)
	return err
}

func (t clientTopic) drop(ctx context.Context) error { return t.Drop(ctx, t.d, false) }

// mountedTopic is a topic through node 1's mount, whoever leads. Each producer has `log` open for itself.
type mountedTopic struct {
	dir  string
	logs chan int
}

func (t mountedTopic) path(name string) string { return filepath.Join(t.dir, name) }

func (t mountedTopic) open(_ context.Context, name string) (channel, error) {
	t = mountedTopic{t.path(name), make(chan int, manyProducers)}
	if err := os.MkdirAll(t.path("groups/g"), 0o755); err != nil {
		return nil, err
	}
	for range manyProducers {
		fd, err := unix.Open(t.path("log"), unix.O_WRONLY|unix.O_APPEND|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, err
		}
		t.logs <- fd
	}
	return t, nil
}

func (t mountedTopic) publish(_ context.Context, values [][]byte) error {
	fd := <-t.logs
	defer func() { t.logs <- fd }()
	_, err := unix.Write(fd, append(bytes.Join(values, []byte{'\n'}), '\n'))
	return err
}

func (t mountedTopic) follow(_ context.Context, got func(n int) bool) error {
	return t.lines(".dc/fetch", "follow format=raw", func(text []byte) (bool, error) { return got(bytes.Count(text, []byte{'\n'})), nil })
}

// consume reads `next`, or for more than one at once `take`, whose lines it writes to `ack`.
func (t mountedTopic) consume(_ context.Context, atOnce int, got func(n int) bool) error {
	if atOnce == 1 {
		return t.lines("groups/g/next", "", func([]byte) (bool, error) { return got(1), nil })
	}
	ack, err := os.OpenFile(t.path("groups/g/ack"), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer ack.Close()
	if err := os.WriteFile(t.path("groups/g/ctl"), fmt.Appendln(nil, "prefetch", atOnce), 0); err != nil {
		return err
	}
	return t.lines("groups/g/take", "", func(text []byte) (bool, error) {
		_, err := ack.Write(text)
		return got(bytes.Count(text, []byte{'\n'})), err
	})
}

// lines hands fn what each read of a file gives, after a request if there is one.
func (t mountedTopic) lines(name, request string, fn func([]byte) (bool, error)) error {
	mode := os.O_RDONLY
	if request != "" {
		mode = os.O_RDWR
	}
	f, err := os.OpenFile(t.path(name), mode, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if request != "" {
		_, err = f.WriteString(request)
	}
	buf := make([]byte, map[bool]int{true: dc.MiB, false: 64 * dc.KiB}[filepath.Base(name) == "take"])
	for more, n := true, 0; more && err == nil; {
		if n, err = f.Read(buf); err == nil {
			more, err = fn(buf[:n])
		}
	}
	return err
}

func (t mountedTopic) drop(context.Context) (err error) {
	for range manyProducers {
		err = errors.Join(err, unix.Close(<-t.logs))
	}
	return errors.Join(err, os.WriteFile(t.path(".dc/ctl"), []byte("drop"), 0))
}
