package synth

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// An Opener is who has opened a file or directory. It repeats the check of the open whenever logins or the policy have
// changed, so that a descriptor does not outlive the right to it. Its methods may be called concurrently.
type Opener struct {
	door   *Door
	caller dc.Principal // before logins were looked at
	who    dc.Principal // after that, at the open
	uid    uint32       // of the principal that opened
	check  func(context.Context) error
	last   atomic.Pointer[verdict]

	changes   dc.Right // dc.MayWrite if the handle needs the lease of its task
	lease     hostLease
	taskKnown bool // lease was looked for with the thread that opened the file

	// What the open has read from /proc. The process may have ended by the time that the handle is resumed.
	groups atomic.Pointer[[]uint32]
	umask  atomic.Pointer[uint32]
}

// A verdict is the result of an opener's check in one generation.
type verdict struct {
	generation uint64
	who        dc.Principal
	err        error
}

// NewOpener runs check for the request of ctx, which comes from [Door.Context], and keeps it for later requests on the
// handle. Without an [Auth] nothing is checked.
func (d *Door) NewOpener(ctx context.Context, check func(context.Context) error) (*Opener, error) {
	o, op := d.uncheckedOpener(ctx)
	if o.check = check; op == nil || d.auth.Auth == nil {
		return o, nil
	}
	if op.resumes != nil { // the first request checks, so that a lock is kept whatever has become of the login
		o.uid = op.resumes.Who.UID
		o.last.Store(&verdict{generation: ^op.generation, who: op.resumes.Who})
		return o, nil
	}
	if err := check(ctx); err != nil {
		return nil, err
	}
	who, _ := dc.PrincipalOf(ctx)
	o.uid = who.UID
	o.last.Store(&verdict{generation: op.generation, who: who})
	return o, nil
}

// uncheckedOpener also returns the operation of ctx, or nil.
func (d *Door) uncheckedOpener(ctx context.Context) (*Opener, *operation) {
	o := &Opener{door: d}
	op, ok := ctx.Value(operationKey{}).(*operation)
	if !ok {
		return o, nil
	}
	o.caller, op.opens = op.caller, o
	o.who, _ = dc.PrincipalOf(ctx)
	if saved := op.resumes; saved != nil {
		o.who = saved.Who
		o.groups.Store(&saved.Groups)
		o.umask.Store(saved.Umask)
	}
	return o, op
}

// KeepGroups notes the supplementary groups that an open has found for its caller. The principal of the open that
// resumes the handle has them. [WithGroups] and [Creating] call it themselves.
func KeepGroups(ctx context.Context, groups []uint32) {
	if op, ok := ctx.Value(operationKey{}).(*operation); ok && op.opens != nil {
		op.opens.groups.CompareAndSwap(nil, new(append([]uint32{}, groups...)))
	}
}

// keepUmask is [KeepGroups] for the umask. It returns the one that was noted, if the open resumes a handle.
func keepUmask(ctx context.Context, umask uint32) uint32 {
	switch op, ok := ctx.Value(operationKey{}).(*operation); {
	case !ok:
	case op.resumes != nil && op.resumes.Umask != nil:
		return *op.resumes.Umask
	case op.opens != nil:
		op.opens.umask.CompareAndSwap(nil, &umask)
	}
	return umask
}

// Context is [Door.Context] for a request on the handle; stop must be called even if the opener is refused. The
// request speaks for the opener, as a descriptor that is passed on does elsewhere. Only in mode open, and between
// callers without a login, does it speak for its own caller. With timeout 0 the ctx ends when the opener is refused,
// and [Door.Status] then reports the refusal.
func (o *Opener) Context(
	cancel <-chan struct{}, h *fuse.InHeader, timeout time.Duration,
) (ctx context.Context, stop context.CancelFunc, refused error) {
	v := o.decide(cancel, h)
	if v == nil {
		ctx, stop = o.door.Context(cancel, h, timeout)
		return ctx, stop, o.checkLease(h.Pid)
	}
	op := o.door.begin(cancel, h, timeout, o.speaker(v, h))
	if timeout == 0 {
		op.opener = o
	}
	if v.err != nil {
		return op, op.end, v.err
	}
	return op, op.end, o.checkLease(h.Pid)
}

// Cleanup is [Opener.Context] for giving up what the handle holds, which must work after a logout too. If the opener
// is refused the request is the daemon's. Nothing interrupts it.
func (o *Opener) Cleanup(h *fuse.InHeader) (context.Context, context.CancelFunc) {
	ctx, stop, refused := o.Context(nil, h, dc.OpTimeout)
	if refused != nil {
		ctx = dc.WithPrincipal(ctx, dc.System(o.door.node))
	}
	return ctx, stop
}

// Allowed tells, without blocking, whether the opener has passed the check under the present logins and policy.
func (o *Opener) Allowed() (who dc.Principal, allowed bool) {
	last := o.last.Load()
	if last == nil {
		return o.who, true
	}
	return last.who, last.err == nil && last.generation == o.door.generation()
}

func (o *Opener) speaker(v *verdict, h *fuse.InHeader) dc.Principal {
	who := v.who
	if believed(who) {
		if caller := o.door.Principal(h); believed(caller) {
			return caller
		}
	}
	if h.Pid != 0 && h.Pid != who.PID {
		who.PID, who.Command = h.Pid, o.door.names.of(h.Pid)
	}
	return who
}

// decide returns the verdict of the present generation, or nil if nothing is checked.
func (o *Opener) decide(cancel <-chan struct{}, h *fuse.InHeader) *verdict {
	last := o.last.Load()
	if last == nil {
		return nil
	}
	generation := o.door.generation()
	if generation == last.generation {
		return last
	}
	v := &verdict{generation: generation, who: o.door.identify(o.caller)}
	op := o.door.begin(cancel, h, dc.OpTimeout, v.who)
	defer op.end()
	// The check may need the opener's groups, and not those of whoever has the descriptor now.
	op.Context = context.WithValue(op.Context, visitKey{}, visit{door: o.door, uid: h.Uid, pid: o.caller.PID})
	if v.who.UID == o.uid && v.who.Groups == nil && believed(v.who) == believed(last.who) {
		v.who.Groups = last.who.Groups
		op.Context = dc.WithPrincipal(op.Context, v.who)
	}
	if v.err = o.check(op); v.err == nil && v.who.UID != o.uid {
		v.err = dc.Errorf(dc.Denied, "", "",
			"the file was opened as uid %d, and its opener now acts as uid %d; open it again", o.uid, v.who.UID)
	}
	if v.err == nil || dc.KindOf(v.err) == dc.Denied { // other errors may pass by themselves
		o.last.Store(v)
	}
	return v
}

// awaitInterrupt returns true when the kernel interrupts the operation, and false when ctx ends. It ends an operation
// whose opener is refused meanwhile.
func (o *operation) awaitInterrupt(ctx context.Context) bool {
	for {
		var changed <-chan struct{}
		if o.opener != nil {
			changed = o.door.auth.Auth.Changed() // before the check, so that no change falls between the two
		}
		if o.stopIfRefused() {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-o.interrupt:
			return true
		case <-changed:
		}
	}
}

// stopIfRefused ends the operation if its opener is refused by now, and tells whether it did.
func (o *operation) stopIfRefused() bool {
	if o.opener == nil {
		return false
	}
	v := o.opener.decide(nil, &fuse.InHeader{Caller: fuse.Caller{Pid: o.opener.caller.PID}})
	if v.err != nil {
		o.refused.Store(&v.err)
		o.stop()
	}
	return v.err != nil
}

// refusalOf returns why the operation of ctx was ended for its opener, or nil.
func refusalOf(ctx context.Context) error {
	if o, ok := ctx.Value(operationKey{}).(*operation); ok {
		if err := o.refused.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// A SavedOpener is an [Opener] for the next daemon.
type SavedOpener struct {
	Caller, Who dc.Principal // before and after logins were looked at
	Groups      []uint32     // see [KeepGroups]; nil if the open did not ask
	Umask       *uint32      `json:",omitempty"`
}

// Save describes the opener for [Door.ResumeContext].
func (o *Opener) Save() SavedOpener {
	saved := SavedOpener{Caller: o.caller, Who: o.who, Umask: o.umask.Load()}
	if groups := o.groups.Load(); groups != nil {
		saved.Groups = *groups
	}
	if last := o.last.Load(); last != nil && last.err == nil {
		saved.Who = last.who
	} else if last != nil {
		saved.Who = o.caller
		saved.Who.UID = o.uid
	}
	saved.Caller.Command = strings.ToValidUTF8(saved.Caller.Command, "?")
	saved.Who.Command = saved.Caller.Command
	return saved
}

// ResumeContext makes the ctx in which a file of an earlier daemon is opened again. It speaks for the opener as that
// was known last. [Door.NewOpener] accepts it without a check, which the first request on the handle then makes.
func (d *Door) ResumeContext(saved SavedOpener, timeout time.Duration) (context.Context, context.CancelFunc) {
	h := &fuse.InHeader{Caller: fuse.Caller{Owner: fuse.Owner{Uid: saved.Caller.UID}, Pid: saved.Caller.PID}}
	who := saved.Who
	if who.Groups == nil {
		who.Groups = saved.Groups
	}
	op := d.begin(nil, h, timeout, who)
	op.generation, op.caller, op.resumes = d.generation(), saved.Caller, &saved
	return op, op.end
}

func resumesOpener(ctx context.Context) bool {
	op, ok := ctx.Value(operationKey{}).(*operation)
	return ok && op.resumes != nil
}
