package when

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/span"
	"missingos/srv/logs"
	"missingos/srv/logs/syslog"
)

var streams = [...]string{shim.Streams[0], shim.Streams[1], shim.SyslogStream}

// changingOps can change the path that they name. A write to /dc/data takes effect at its flush or fsync.
var changingOps = strings.Fields(
	"copy create fallocate flush fsync link mkdir mknod rename rmdir setattr symlink unlink write")

// matchOp runs before the operation's caller has its answer, so a task that matches does not get past the call.
func (t *task) matchOp(op *span.Op) {
	own := t.process.Task()
	if op.Task == nil || op.Task.Number != own.Attempt.Task || op.Task.Job != own.Job {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.points {
		if p.selects(op, t.node.env.Name) {
			t.hitLocked(p.line, fmt.Sprintf("%s %s %s", op.Name, op.Path, cmp.Or(unix.ErrnoName(op.Errno), "ok")))
		}
	}
}

// selects tells whether an operation matches a `trace`, or may have changed the path of a `change`.
func (b *breakpoint) selects(op *span.Op, node string) bool {
	if b.kind == kindTrace {
		return b.filter.Matches(op) && (len(b.filter.Nodes) == 0 || slices.Contains(b.filter.Nodes, node))
	}
	changing := slices.Contains(changingOps, op.Name)
	if b.kind != kindChange || op.Errno != 0 || !changing && op.Name != "read" {
		return false
	}
	watched, path := span.Root+"/"+b.path, op.Path.String()
	if dir, ok := strings.CutSuffix(path, "/.dc/txn"); ok { // a transaction runs when its answer is read
		return op.Name != "write" && within(watched, dir)
	}
	return changing && (within(path, watched) || op.To != span.Path{} && within(op.To.String(), watched))
}

func within(path, dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }

// matchAppended matches a line that some thread of the job has appended to /dc/log/all.
func (t *task) matchAppended(thread uint32, line []byte) {
	hasThread := func(pid int) bool {
		_, err := os.Stat(fmt.Sprintf("/proc/%d/task/%d", pid, thread))
		return err == nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.points {
		if p.kind == kindLog && p.pattern.Match(line) && slices.ContainsFunc(t.process.PIDs(), hasThread) {
			t.hitLocked(p.line, string(line))
		}
	}
}

// matchOutput matches one chunk of each stream, and tells whether there may be more. It reads the shim's files and not
// the log, which lags behind them and drops the lines of a job that writes too fast.
func (t *task) matchOutput(ended bool) (more bool) {
	t.mu.Lock()
	points := t.points
	t.mu.Unlock()
	for _, p := range points {
		for stream := range streams {
			more = p.kind == kindLog && t.matchChunk(p, stream, ended) || more
		}
	}
	return more
}

// matchChunk does not hold the lock while it matches: a slow pattern must not delay the task's orders.
func (t *task) matchChunk(p *point, stream int, ended bool) (more bool) {
	p.reading.Lock()
	defer p.reading.Unlock()
	off := &p.offsets[stream]
	text, start, end := t.readOutput(stream, *off, logs.MaxLineBytes)
	if start > *off { // the shim has dropped that part
		*off = start
		return true
	}
	if next := *off + int64(len(text)); len(text) < logs.MaxLineBytes && next < end { // one of its files ends there
		rest, _, _ := t.readOutput(stream, next, logs.MaxLineBytes-len(text))
		text = append(text, rest...)
	}
	if whole := bytes.LastIndexByte(text, '\n') + 1; whole > 0 || !ended && len(text) < logs.MaxLineBytes {
		text = text[:whole]
	}
	*off += int64(len(text))
	var parser syslog.Parser
	for line := range bytes.Lines(text) {
		if line = bytes.TrimRight(line, "\r\n"); streams[stream] == shim.SyslogStream {
			_, line = parser.Parse(line)
		}
		if p.pattern.Match(line) {
			t.mu.Lock()
			defer t.mu.Unlock()
			if slices.Contains(t.points, p) {
				t.hitLocked(p.line, string(line))
			}
			return false
		}
	}
	return len(text) > 0
}

func (t *task) outputEnds() (ends [len(streams)]int64) {
	for stream := range streams {
		_, _, ends[stream] = t.readOutput(stream, 0, 0)
	}
	return ends
}

// readOutput returns nothing after an error. The next output causes another attempt.
func (t *task) readOutput(stream int, off int64, limit int) (text []byte, start, end int64) {
	text, start, end, _ = t.node.debug.Driver.ReadOutput(t.process.Task().Attempt.Name(), streams[stream], off, limit)
	return text, start, end
}
