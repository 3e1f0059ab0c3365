package jobfs

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const maxSessionLineBytes = 128 * dc.KiB

const sessionUsage = `# Open this file for reading and writing. Write a line that starts a command inside the task:
#   {"command":["sh"]}, optionally with "terminal":{"rows":24,"columns":80} and "term":"xterm";
#   with "debug":true and optionally "process":"PID or NAME", the command is a debugger.
#   With "program":NAME, it runs inside that one of before or sidecars, or debugs a process of it.
# Then write lines {"stdin":BASE64}, {"resize":{"rows":N,"columns":N}} and {"eof":true}.
# Read {"started":true}, then {"stdout":BASE64}, {"stderr":BASE64}, {"note":TEXT}, {"accepted":true} for each
# line of input, and finally {"exit":N}. Closing the file hangs up.
`

// A sessionFile is a task's session. Unlike a clone file, it is written while it is read.
type sessionFile struct {
	task task
	key  string
}

func (f sessionFile) Key() string { return f.key }

func (f sessionFile) Attr(context.Context) (synth.Attr, error) { return f.task.job.owned(0o600), nil }

// Parallel keeps a write that waits for one command from blocking the other sessions of the task.
func (f sessionFile) Parallel() bool { return true }

func (f sessionFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	switch flags & unix.O_ACCMODE {
	case unix.O_RDONLY:
		usage := func(context.Context, uint32) (synth.Source, error) { return synth.Bytes([]byte(sessionUsage)), nil }
		return synth.Stream(f.key, synth.StreamSpec{Open: usage}).Open(ctx, flags)
	case unix.O_WRONLY:
		return nil, dc.Errorf(dc.Invalid, "session", f.task.job.record.Name, "open the file for reading and writing")
	}
	if synth.Reopened(ctx) {
		return endedSession{}, nil
	}
	h := &sessionHandle{
		task: f.task, start: make(chan sessionRun, 1), input: make(chan *session.Input, session.Window),
		ended: make(chan struct{}), writing: make(chan struct{}, 1),
	}
	h.StreamHandle = synth.NewStreamHandle(synth.Pipe(ctx, h.serve))
	return h, nil
}

// An endedSession is one of an earlier daemon. It fails as any broken session does, so that its user can open another.
// A descriptor without a handle would end the task that uses it.
type endedSession struct{}

var errSessionEnded = dc.Errorf(dc.Stale, "session", "", "the session has ended with this node's last daemon")

func (endedSession) Read(context.Context, []byte, int64) (int, error)  { return 0, errSessionEnded }
func (endedSession) Write(context.Context, []byte, int64) (int, error) { return 0, errSessionEnded }
func (endedSession) Stream() bool                                      { return true }
func (endedSession) Reopenable() bool                                  { return true }
func (endedSession) Release()                                          {}

type sessionRun func(context.Context, session.Peer) error

type sessionHandle struct {
	synth.StreamHandle
	task  task
	start chan sessionRun
	input chan *session.Input
	ended chan struct{}

	writing chan struct{} // holds a token during a write, and guards the rest
	line    []byte        // the start of an incomplete line
	started bool
	failed  error // later writes fail too, so that the command never gets input with a gap
}

// Reopenable gives the descriptor an endedSession in the next daemon.
func (h *sessionHandle) Reopenable() bool { return true }

// Duplex lets a program poll for output while a write waits for the command.
func (h *sessionHandle) Duplex() {}

// AwaitData implements synth.Pollable.
func (h *sessionHandle) AwaitData(ctx context.Context, onlyLooks bool) bool {
	return h.StreamHandle.(synth.Pollable).AwaitData(ctx, onlyLooks)
}

func (h *sessionHandle) serve(ctx context.Context, emit func([]byte) error) error {
	defer close(h.ended)
	select {
	case <-ctx.Done():
		return ctx.Err()
	case run := <-h.start:
		return run(ctx, session.Peer{Input: h.input, Emit: func(out *session.Output) error {
			line, _ := json.Marshal(out)
			return emit(append(line, '\n'))
		}})
	}
}

func (h *sessionHandle) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	select {
	case h.writing <- struct{}{}:
		defer func() { <-h.writing }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	for part := range bytes.Lines(data) {
		if h.failed == nil {
			h.failed = dc.Wrap(h.add(ctx, part), "session", h.task.job.record.Name)
		}
	}
	if err := h.failed; err != nil && !h.started { // a reader must not wait for a command that will not start
		h.begin(func(context.Context, session.Peer) error { return err })
	}
	return len(data), h.failed
}

// add takes a line or a part of one. A line is complete with its newline, or as soon as it is valid JSON.
func (h *sessionHandle) add(ctx context.Context, part []byte) error {
	if len(h.line)+len(part) > maxSessionLineBytes {
		return dc.Errorf(dc.TooLarge, "", "", "a line exceeds the limit of %d bytes", maxSessionLineBytes)
	}
	h.line = append(h.line, part...)
	line := bytes.TrimSpace(strict.TrimBOM(h.line))
	if !bytes.HasSuffix(part, []byte("\n")) && !(bytes.HasSuffix(line, []byte("}")) && json.Valid(line)) {
		return nil
	}
	switch h.line = nil; {
	case len(line) == 0:
		return nil
	case !h.started:
		return h.startCommand(ctx, line)
	}
	in, err := parseSessionInput(line)
	if err != nil {
		return err
	}
	select {
	case h.input <- in:
	case <-h.ended: // the reader learns why
	case <-ctx.Done():
		return dc.Errorf(dc.Unavailable, "", "",
			"the command does not read its input; write at most %d lines more than were accepted", session.Window)
	}
	return nil
}

func (h *sessionHandle) startCommand(ctx context.Context, line []byte) error {
	start, err := parseSessionStart(line)
	if err != nil {
		return err
	}
	t := h.task
	now, node, err := t.enterable(ctx)
	if errors.Is(ctx.Err(), context.Canceled) { // a program would repeat the write for ever after EINTR
		return dc.Errorf(dc.Unavailable, "", "", "the start was interrupted")
	}
	if err != nil {
		return err
	}
	h.begin(func(ctx context.Context, peer session.Peer) error {
		err := t.job.room.jobs.Session(ctx, dc.NodeID(now.Node), t.attempt(now), start, peer)
		if errors.Is(err, dc.Unavailable) || errors.Is(err, dc.Interrupted) {
			return dc.Errorf(dc.Unavailable, "session", t.job.record.Name, "lost contact with node %s: %v", node, err)
		}
		return err
	})
	return nil
}

func (h *sessionHandle) begin(run sessionRun) {
	h.started = true
	h.start <- run
}
