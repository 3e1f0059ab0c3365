package service

import (
	"bytes"
	"context"
	"os/user"
	"strconv"
	"strings"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
)

// A Writer appends the lines of one open file, in the name of who opened it. It is safe for concurrent use.
type Writer struct {
	s      *Service
	origin store.Origin

	mu   sync.Mutex // held while a write waits for its rate, which ends with its ctx
	rest []byte     // a line without its end
}

// NewWriter makes a Writer for the principal of ctx.
func (s *Service) NewWriter(ctx context.Context) (*Writer, error) {
	who, _ := dc.PrincipalOf(ctx)
	if err := s.env.Authorize(who, dc.VerbWrite, "log/all"); err != nil {
		return nil, err
	}
	name := strconv.FormatUint(uint64(who.UID), 10)
	odd := func(r rune) bool { return r <= ' ' || r > '~' || r == ',' }
	if u, err := user.LookupId(name); err == nil && !strings.ContainsFunc(u.Username, odd) {
		name = u.Username
	}
	o := store.Origin{UID: who.UID, Job: who.Job, Source: "user:" + name}
	if who.Job != "" {
		o.Source += ",job:" + who.Job
	}
	return &Writer{s: s, origin: o}, nil
}

// OnTaskLine names a function that gets each line which a task appends, before its write returns. It must be called
// before the first Writer is made.
func (s *Service) OnTaskLine(see func(who dc.Principal, line []byte)) { s.taskLine = see }

// Write stores the complete lines and keeps the rest for the next call. After an error it has done neither.
func (w *Writer) Write(ctx context.Context, data []byte) error { return w.write(ctx, data, false) }

// Flush stores the rest as a line.
func (w *Writer) Flush(ctx context.Context) error { return w.write(ctx, nil, true) }

// Sync is Flush, and returns when the lines are on this node's disk.
func (w *Writer) Sync(ctx context.Context) error {
	if err := w.Flush(ctx); err != nil {
		return err
	}
	return w.s.store.Sync()
}

func (w *Writer) write(ctx context.Context, data []byte, last bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.rest) > 0 {
		data = append(w.rest, data...)
	}
	b := store.Batch{Origin: w.origin}
	used := eachLine(data, last, func(line []byte) { b.Add(logs.Info, line) })
	if used == 0 && len(w.rest) > 0 {
		w.rest = data
		return nil
	}
	if b.Lines() > 0 {
		if err := w.s.submit(ctx, &b); err != nil {
			return err
		}
	}
	if who, _ := dc.PrincipalOf(ctx); who.Job != "" && w.s.taskLine != nil {
		eachLine(data, last, func(line []byte) { w.s.taskLine(who, line) })
	}
	w.rest = bytes.Clone(data[used:])
	return nil
}

// eachLine passes on the lines of text without their LF or CRLF, and returns how many bytes it has used. It leaves an
// unfinished line, unless that is the last or has become too long.
func eachLine(text []byte, last bool, add func(line []byte)) (used int) {
	for used < len(text) {
		line, _, ended := bytes.Cut(text[used:], []byte{'\n'})
		switch {
		case ended:
			used += len(line) + 1
			line = bytes.TrimSuffix(line, []byte{'\r'})
		case len(line) > logs.MaxLineBytes+len("\r"):
			line = line[:store.Cut(line)]
			used += len(line)
		case last:
			used += len(line)
		default:
			return used
		}
		add(line)
	}
	return used
}
