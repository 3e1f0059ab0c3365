package synth

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

// WithGroups adds the caller's supplementary groups to the principal of ctx. FUSE does not report them, so they are read
// from /proc; call it only where the daemon, and not the kernel, decides what a caller may do. It costs nothing for
// root, for a task (whose groups are known) and when it was called before. A process that the daemon cannot see, such as
// one in a parent pid namespace, has no supplementary groups.
func WithGroups(ctx context.Context) context.Context {
	p, _ := dc.PrincipalOf(ctx)
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || !v.lacksGroups(p) {
		return ctx
	}
	if p.Groups = Groups(v.pid); p.Groups == nil {
		p.Groups = []uint32{}
	}
	KeepGroups(ctx, p.Groups)
	return dc.WithPrincipal(ctx, p)
}

// Creating returns the principal of ctx with its supplementary groups and its umask, for a control file that makes
// other files for its opener. A process that the daemon cannot see has neither.
func Creating(ctx context.Context) dc.Principal {
	p, _ := dc.PrincipalOf(ctx)
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok {
		return p
	}
	status := caller.StatusOf(v.pid)
	if v.lacksGroups(p) {
		p.Groups = append([]uint32{}, status.Groups()...)
		KeepGroups(ctx, p.Groups)
	}
	p.Umask = keepUmask(ctx, status.Umask())
	return p
}

func (v visit) lacksGroups(p dc.Principal) bool {
	return p.UID != 0 && p.Groups == nil && v.door.guest == nil
}

type descriptorKey struct{}

// ByPath has the modes checked again when the change of a system call is applied, since another node may have changed
// them after the kernel looked. It does so only if that check can know all that the kernel did. So it leaves ctx as it
// is for a process that the daemon cannot see, has another uid than the request, or has a capability that overrides
// modes, in whichever user namespace. It costs a read of /proc, except for root.
func ByPath(ctx context.Context) context.Context {
	const overriding = 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER | 1<<unix.CAP_CHOWN
	p, _ := dc.PrincipalOf(ctx)
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || p.UID == 0 || ctx.Value(descriptorKey{}) != nil {
		return ctx
	}
	status := caller.StatusOf(v.pid)
	uid, gid, knownIDs := status.FileIDs()
	capabilities, known := status.Capabilities()
	inImage := v.door.guest.InRange(uid)
	if !knownIDs || uid != p.UID && !inImage || !known || capabilities&overriding != 0 {
		return ctx
	}
	if inImage { // no user of an image has more than the task has in /dc
		p.ByPath, p.KernelGroups = true, append([]uint32{p.GID}, p.Groups...)
		return dc.WithPrincipal(ctx, p)
	}
	p.ByPath, p.KernelGroups = true, append([]uint32{gid}, status.Groups()...)
	if g := v.door.guest; g != nil && g.RootID != 0 && slices.Contains(p.KernelGroups, g.RootID) {
		p.KernelGroups[slices.Index(p.KernelGroups, g.RootID)] = 0 // as the task's mount shows that group
	}
	return dc.WithPrincipal(ctx, p)
}

// CheckOpen returns dc.Denied unless the caller may open a file with the flags of open(2). The kernel checks the file that
// it has looked up. This is for the moment when another file has taken that name since.
func CheckOpen(ctx context.Context, path string, f dc.Perm, flags uint32) error {
	want := rightsToOpen(flags)
	p, _ := dc.PrincipalOf(ctx)
	if !p.Owns(f) {
		p, _ = dc.PrincipalOf(WithGroups(ctx))
	}
	if p.May(f, want) || Privileged(ctx) {
		return nil
	}
	return p.Refuse("open", path, f, want)
}

// CheckCreated is [CheckOpen] for the file that open(O_CREAT) has given. If it is not the caller's, somebody else made it
// after the kernel had found the name free, and the kernel has checked only the directory.
func CheckCreated(ctx context.Context, path string, f dc.Perm, flags uint32) error {
	if p, _ := dc.PrincipalOf(ctx); p.Owns(f) {
		return nil
	}
	return CheckOpen(ctx, path, f, flags)
}

// openToExecute is the kernel's __FMODE_EXEC, among the flags of an open by execve(2).
const openToExecute = 0x20

// RecheckOpen is [CheckOpen] for an open that the kernel has allowed, perhaps for a file that was replaced a moment later.
// It refuses only a caller of whom it knows all that the kernel does: a visible process without capabilities.
func RecheckOpen(ctx context.Context, path string, f dc.Perm, flags uint32) error {
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || v.door.guest != nil || flags&openToExecute != 0 {
		return nil
	}
	if p, _ := dc.PrincipalOf(ctx); p.Owns(f) || p.May(f, rightsToOpen(flags)) {
		return nil
	}
	err := CheckOpen(ctx, path, f, flags)
	if err == nil {
		return nil
	}
	if capabilities, known := caller.StatusOf(v.pid).Capabilities(); !known || capabilities != 0 {
		return nil
	}
	return err
}

func rightsToOpen(flags uint32) dc.Right {
	want := dc.MayRead | dc.MayWrite
	switch flags & unix.O_ACCMODE {
	case unix.O_RDONLY:
		want = dc.MayRead
	case unix.O_WRONLY:
		want = dc.MayWrite
	}
	if flags&unix.O_TRUNC != 0 {
		want |= dc.MayWrite
	}
	return want
}
