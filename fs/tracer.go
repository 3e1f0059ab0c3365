package fs

import (
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/selfcall"
	"missingos/fs/synth"
	"missingos/srv/dc/span"
)

// traceName is the tree whose own operations are not recorded: reading a line would make the next.
const traceName = "trace"

// A tracer records the requests of one connection (docs/design/trace.md). It is the outermost layer, so it sees the
// names and the errors that the caller sees. tracer_calls.go has its methods for the requests.
type tracer struct {
	fuse.RawFileSystem
	spans *span.Recorder
	door  *synth.Door
	synth *synth.Server
	guest *synth.Guest              // nil: the node's own mount
	task  atomic.Pointer[span.Task] // that uses a guest's connection now
	names names
}

// newTracer puts a tracer around tree. spans may be nil.
func newTracer(tree fuse.RawFileSystem, spans *span.Recorder, door *synth.Door, files *synth.Server) *tracer {
	door.Trace(spans)
	return &tracer{RawFileSystem: tree, spans: spans, door: door, synth: files}
}

// A call is a request that is being served.
type call struct {
	start        span.Time // zero: it is not recorded
	op           string
	unique       uint64
	node, handle uint64
	uid, pid     uint32
	name         string // in the directory node, if the request has one
	toNode       uint64
	toName       string
	bytes        uint32
	writeBack    bool       // of pages that were stored to through a mapping
	waits        bool       // for a lock
	opened       openedFile // what the tracer knows of handle
	released     bool       // the kernel has given up handle
	opens        bool       // it gives the kernel handle, for openedNode
	openedNode   uint64
}

func (t *tracer) begin(op string, h *fuse.InHeader, name string) call {
	return call{start: t.spans.Now(), op: op, unique: h.Unique, node: h.NodeId, uid: h.Uid, pid: h.Pid, name: name}
}

// beginIO is begin for a request that names a handle.
func (t *tracer) beginIO(op string, h *fuse.InHeader, handle uint64) call {
	return call{start: t.spans.Now(), op: op, unique: h.Unique, node: h.NodeId, uid: h.Uid, pid: h.Pid, handle: handle}
}

// end returns st. For most requests it only reads the clock.
func (t *tracer) end(c *call, st fuse.Status) fuse.Status {
	if c.start == 0 {
		return st
	}
	took := time.Duration(t.spans.Elapsed() - c.start)
	failed := st != fuse.OK && !isOrdinary(c.op, syscall.Errno(st))
	by := opener{uid: c.uid, pid: c.pid}
	if failed || took >= t.spans.Slow() || t.guest != nil || t.spans.Watched() || t.spans.HasHostTasks() {
		op := span.Op{ID: t.door.TraceID(c.unique), Name: c.op, Start: c.start, Took: took}
		op.Errno, op.Bytes, op.Failed = syscall.Errno(st), c.bytes, failed
		t.record(c, &op)
		by.process, by.task = op.Process, op.Task
	}
	if c.opens {
		t.names.open(c.openedNode, c.handle, by)
	}
	return st
}

// isOrdinary tells the errors that correct programs get all the time. They would crowd out the others.
func isOrdinary(op string, errno syscall.Errno) bool {
	switch errno {
	case unix.EAGAIN, unix.EINTR, unix.ENOSYS, unix.ENOTTY, unix.ENODATA, unix.ERANGE:
		return true
	case unix.ENOENT:
		return op == "lookup"
	case unix.ENXIO:
		return op == "lseek"
	case unix.ENOTSUP, unix.EXDEV:
		return op == "copy" || op == "getxattr"
	}
	return false
}

// record completes op with its path and its caller, and records it.
func (t *tracer) record(c *call, op *span.Op) {
	known := c.released
	if !known && c.handle != 0 && !c.opens {
		c.opened, known = t.names.opened(c.node, c.handle, false)
	}
	if known {
		op.Path = c.opened.file.Path()
	} else {
		op.Path = t.names.path(c.node, c.name)
	}
	if op.Path.Top() == traceName {
		return
	}
	op.Path = frozen(op.Path)
	if c.toNode != 0 {
		op.To = frozen(t.names.path(c.toNode, c.toName))
	}
	if c.opens {
		op.Opens = 1
	} else if c.released {
		op.Opens = -1
	}
	op.Slow = t.spans.IsSlow(op.ID, op.Took, func() bool {
		return c.waits || c.op == "read" && c.node&synth.IDBit != 0 && t.synth.IsStream(c.handle)
	})
	t.identify(c, op)
	t.spans.RecordOp(op)
}

// identify says who made a request. The kernel sends a release or a write-back as root: those are the opener's.
func (t *tracer) identify(c *call, op *span.Op) {
	op.UID, op.PID = c.uid, c.pid
	if by := c.opened.opener; (c.released || c.writeBack) && by != (opener{}) {
		op.UID, op.PID, op.Process, op.Task = by.uid, by.pid, by.process, by.task
	}
	if op.Process == nil && (t.guest == nil || op.Slow || op.Failed || t.spans.Watched()) {
		op.Process = t.spans.Process(op.PID)
	}
	if t.guest != nil {
		op.UID = t.guest.UID
	}
	switch {
	case op.Task != nil:
	case t.guest != nil:
		op.Task = t.task.Load()
	default:
		// A task of root can change its uid. The other user's operations are then not its owner's to see.
		if task := t.spans.TaskOf(op.Process); task != nil && (task.UID == op.UID || task.UID == 0) {
			op.Task = task
		}
	}
}

// endEntry is end for a request that gives the kernel a node under the name of c.
func (t *tracer) endEntry(c *call, out *fuse.EntryOut, st fuse.Status) fuse.Status {
	if st == fuse.OK && c.start != 0 && c.node == synth.RootID && strings.HasPrefix(c.name, selfcall.PagesName) {
		t.names.learnPath(t.names.path(out.NodeId, ""), out) // the file keeps the name that its user knows
		c.node, c.name = out.NodeId, ""
		return t.end(c, st)
	}
	// The files of /dc/trace must be known when recording begins, or a reader of live would see its own reads.
	if st == fuse.OK && (c.start != 0 || t.names.inTrace(c.node, c.name)) {
		t.names.learn(c.node, c.name, out)
	}
	return t.end(c, st)
}

// endOpen is end for a request that gives the kernel a handle of node.
func (t *tracer) endOpen(c *call, node uint64, out *fuse.OpenOut, st fuse.Status) fuse.Status {
	c.opens, c.openedNode, c.handle = st == fuse.OK, node, out.Fh
	return t.end(c, st)
}
