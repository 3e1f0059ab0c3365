package synth

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/span"
	"missingos/srv/dc/suspend"
)

// A Door is what all requests of one mount come in through and all errors go out through. It is shared by the
// synthetic files and datafs. Its methods may be called concurrently.
type Door struct {
	// Waits is told of each request that gets no deadline, and of what interrupts it. It is set before the first request. Optional.
	Waits func(h *fuse.InHeader, interrupt <-chan struct{})
	// Progress is told of each request that reports dc.Progress; it is set like Waits. Optional.
	Progress func(h *fuse.InHeader)
	// Timers returns those of the task that a thread belongs to, or nil; it is set like Waits. Optional.
	Timers func(pid uint32) *suspend.Timers

	node    dc.NodeID
	log     *slog.Logger
	guest   *Guest  // nil: the node's own mount
	server  *Server // of the synthetic files; nil if there is none
	auth    AuthConfig
	own     atomic.Pointer[[]uint32] // see Own
	errors  errorLog
	names   commandNames
	blocked atomic.Int64
	ending  atomic.Bool  // see EndWaits
	lease   atomic.Int64 // see SetLease
	spans   *span.Recorder
	traces  span.ID // from which the ids of requests are derived

	taskLost atomic.Bool // see RefuseChanges
}

// NewDoor makes the door of one mount of node; log may be nil.
func NewDoor(node dc.NodeID, log *slog.Logger) *Door {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Door{node: node, log: log}
}

// Context makes the ctx of one operation: it carries the caller's dc.Principal and ends after timeout (dc.OpTimeout for
// everything that is bounded) or InterruptGrace after a signal asked the caller to stop. With timeout 0 it may
// block for ever, and an interrupt ends it at once. With a nil cancel nothing interrupts it: flushes and
// releases must be made so. The CancelFunc must be called when the operation is over.
func (d *Door) Context(cancel <-chan struct{}, h *fuse.InHeader, timeout time.Duration) (context.Context, context.CancelFunc) {
	generation, caller := d.generation(), d.caller(h) // in this order, so that a change meanwhile is noticed
	o := d.begin(cancel, h, timeout, d.identify(caller))
	o.generation, o.caller = generation, caller
	return o, o.end
}

// begin is [Door.Context] for a principal that is known.
func (d *Door) begin(cancel <-chan struct{}, h *fuse.InHeader, timeout time.Duration, who dc.Principal) *operation {
	ctx := context.WithValue(context.Background(), visitKey{}, visit{door: d, uid: h.Uid, pid: h.Pid})
	ctx = dc.WithPrincipal(ctx, who)
	o := &operation{Context: ctx, door: d, header: h, interrupt: cancel, trace: d.traceOf(h.Unique, timeout == 0)}
	if timeout > 0 {
		o.deadline = time.Now().Add(timeout)
	} else if d.Waits != nil {
		d.Waits(h, cancel)
	}
	return o
}

// An operation is a ctx that gets its timer, and the goroutine that listens for an interrupt, only when somebody asks whether it has ended.
// Most are answered from memory, in less time than those take.
type operation struct {
	context.Context
	door      *Door
	header    *fuse.InHeader // only to tell the request by: it is another's once that is answered
	interrupt <-chan struct{}
	deadline  time.Time // zero: none
	trace     span.Context

	caller     dc.Principal          // before logins were looked at
	generation uint64                // of the door's Auth when they were
	opener     *Opener               // of the handle that a blocking operation waits on
	opens      *Opener               // of the handle that the operation opens
	resumes    *SavedOpener          // see [Door.ResumeContext]
	refused    atomic.Pointer[error] // why the opener's check has ended it

	arming sync.Once
	armed  atomic.Pointer[context.Context]
	stop   context.CancelFunc
	watch  *time.Timer // see watchDelay

	mu       sync.Mutex
	changing bool // see beginChange

	long atomic.Bool // see beginLongChange
}

// ended stands for an operation that ended before anybody asked.
var ended = func() context.Context {
	ctx, stop := context.WithCancel(context.Background())
	stop()
	return ctx
}()

func (o *operation) arm() context.Context {
	o.arming.Do(func() {
		var ctx context.Context
		if o.deadline.IsZero() {
			ctx, o.stop = context.WithCancel(o.Context)
		} else {
			ctx, o.stop = context.WithDeadline(o.Context, o.deadline)
		}
		switch {
		case o.opener != nil || o.interrupt != nil && o.deadline.IsZero() || chans.Closed(o.interrupt):
			go o.watchInterrupt(ctx)
		case o.interrupt != nil:
			o.watch = time.AfterFunc(watchDelay, func() { o.watchInterrupt(ctx) })
		}
		o.armed.Store(&ctx)
	})
	if ctx := o.armed.Load(); ctx != nil {
		return *ctx
	}
	return ended
}

func (o *operation) Done() <-chan struct{}       { return o.arm().Done() }
func (o *operation) Err() error                  { return o.arm().Err() }
func (o *operation) Deadline() (time.Time, bool) { return o.deadline, !o.deadline.IsZero() }

// Value lets package context find the armed ctx: one that is derived from it needs no goroutine then.
func (o *operation) Value(key any) any {
	if key == (span.Key{}) {
		return &o.trace
	}
	if key == (operationKey{}) {
		return o
	}
	if key == (dc.ProgressKey{}) && o.door.Progress != nil {
		return func() { o.door.Progress(o.header) }
	}
	if ctx := o.armed.Load(); ctx != nil {
		return (*ctx).Value(key)
	}
	return o.Context.Value(key)
}

func (o *operation) end() {
	o.arming.Do(func() {})
	if o.watch != nil {
		o.watch.Stop()
	}
	if o.stop != nil {
		o.stop()
	}
}

// Status is the errno for err (nil: OK). It records err's text for the caller's /dc/.dc/errors, except for
// what is no news: a missing attribute, nothing there yet, an interrupt. For a name that does not exist use [Errno] alone.
func (d *Door) Status(ctx context.Context, err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	err = cmp.Or(refusalOf(ctx), err)
	kind := dc.KindOf(err)
	if refusalOf(ctx) == nil && ctx.Err() == context.Canceled && (kind == dc.Unavailable || kind == dc.Internal) {
		kind = dc.Interrupted // whatever the room made of it, the caller gave up
	}
	// A protobuf string cannot carry such a name, and the library's error has no exported type.
	if kind == dc.Internal && strings.Contains(err.Error(), "contains invalid UTF-8") {
		kind, err = dc.Invalid, errors.New("invalid UTF-8: names in this tree must be UTF-8")
	}
	switch kind {
	case dc.NoAttr, dc.Again, dc.Interrupted, dc.Deadlock:
	default:
		d.record(ctx, err)
	}
	if kind == dc.Internal || kind == dc.Corrupt {
		d.log.Error("operation of the mount", "err", err)
	}
	return fuse.Status(Errno(kind))
}

// Report records an error that no system call is waiting for in the /dc/.dc/errors of ctx's caller.
func Report(ctx context.Context, err error) {
	if v, ok := ctx.Value(visitKey{}).(visit); ok && err != nil {
		v.door.record(ctx, err)
	}
}

func (d *Door) record(ctx context.Context, err error) {
	failure := span.From(ctx).Start(span.Failure)
	failure.End(err)
	v, _ := ctx.Value(visitKey{}).(visit)
	d.errors.add(v.uid, Mishap{Time: time.Now(), PID: v.pid, Command: d.names.of(v.pid), UID: v.uid, Text: err.Error()})
}

// Errors are the recent errors that the caller of ctx may see, newest first: their own, or everybody's for root.
func (d *Door) Errors(ctx context.Context) []Mishap {
	if _, ok := dc.PrincipalOf(ctx); !ok {
		return nil
	}
	return d.errors.list(LocalUID(ctx))
}

// ForgetErrors empties what [Door.Errors] gives the caller of ctx.
func (d *Door) ForgetErrors(ctx context.Context) {
	if _, ok := dc.PrincipalOf(ctx); ok {
		d.errors.forget(LocalUID(ctx))
	}
}

// block counts one more blocking operation; done takes it back. It refuses over the limit.
func (d *Door) block(what string) (done func(), err error) {
	if d.blocked.Add(1) > dc.MaxBlockedReads {
		d.blocked.Add(-1)
		return nil, dc.Errorf(dc.Again, what, "",
			"%d reads and lock waits are already blocked in this mount, which is the limit", dc.MaxBlockedReads)
	}
	return func() { d.blocked.Add(-1) }, nil
}

// A visit is what the door knows of one operation; it travels in its ctx.
type visit struct {
	door *Door
	uid  uint32
	pid  uint32
}

type visitKey struct{}

type nonBlockingKey struct{}

// withNonBlocking marks a ctx for [NonBlocking].
func withNonBlocking(ctx context.Context) context.Context {
	return context.WithValue(ctx, nonBlockingKey{}, true)
}

// NonBlocking says that the caller's file was opened with O_NONBLOCK: a read with nothing to give, or a write without room, answers dc.Again at once.
func NonBlocking(ctx context.Context) bool {
	v, _ := ctx.Value(nonBlockingKey{}).(bool)
	return v
}

// Errno is the one translation from kind to errno.
func Errno(k dc.Kind) syscall.Errno {
	if e, ok := errnos[k]; ok {
		return e
	}
	return unix.EIO
}

var errnos = map[dc.Kind]syscall.Errno{
	dc.Invalid:      unix.EINVAL,
	dc.NotFound:     unix.ENOENT,
	dc.Exists:       unix.EEXIST,
	dc.NotEmpty:     unix.ENOTEMPTY,
	dc.NotDir:       unix.ENOTDIR,
	dc.IsDir:        unix.EISDIR,
	dc.Denied:       unix.EACCES,
	dc.NotOwner:     unix.EPERM,
	dc.TooLarge:     unix.EFBIG,
	dc.NameTooLong:  unix.ENAMETOOLONG,
	dc.NoSpace:      unix.ENOSPC,
	dc.Busy:         unix.EBUSY,
	dc.Stale:        unix.ESTALE,
	dc.Again:        unix.EAGAIN,
	dc.Interrupted:  unix.EINTR,
	dc.Unsupported:  unix.EOPNOTSUPP,
	dc.NoAttr:       unix.ENODATA,
	dc.Conflict:     unix.EBUSY,
	dc.TooManyLinks: unix.EMLINK,
	dc.Range:        unix.ERANGE,
	dc.NoDevice:     unix.ENXIO,
	dc.BadHandle:    unix.EBADF,
	dc.CrossDevice:  unix.EXDEV,
	dc.Deadlock:     unix.EDEADLK,
	dc.TextBusy:     unix.ETXTBSY,
	dc.OverQuota:    unix.EDQUOT,
	// Internal, Unavailable, NotLeader, Corrupt and WrongEpoch are EIO.
}

// commandNames remembers the command names of processes for a moment: a process makes many calls, and names are only for showing.
type commandNames struct {
	mu    sync.Mutex
	names map[uint32]commandName
}

type commandName struct {
	name    string
	expires time.Time
}

const (
	commandNameTTL  = 2 * time.Second
	maxCommandNames = 1024
)

// of returns "" for a name that is unknown.
func (c *commandNames) of(pid uint32) string {
	if pid == 0 {
		return ""
	}
	now := time.Now()
	c.mu.Lock()
	n, ok := c.names[pid]
	c.mu.Unlock()
	if ok && now.Before(n.expires) {
		return n.name
	}
	name := caller.Command(pid)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.names == nil || len(c.names) >= maxCommandNames {
		c.names = make(map[uint32]commandName)
	}
	c.names[pid] = commandName{name, now.Add(commandNameTTL)}
	return name
}
