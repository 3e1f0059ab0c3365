package synth

import (
	"context"

	"missingos/srv/dc"
)

// WithGroups adds the caller's supplementary groups to the principal of ctx. FUSE does not report them, so they are read
// from /proc; call it only where the daemon, and not the kernel, decides what a caller may do. It costs nothing for
// root, for a task (whose groups are known) and when it was called before. A process that the daemon cannot see, such as
// one in a parent pid namespace, has no supplementary groups.
func WithGroups(ctx context.Context) context.Context {
	p, _ := dc.PrincipalOf(ctx)
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || p.UID == 0 || p.Groups != nil || v.door.guest != nil {
		return ctx
	}
	if p.Groups = Groups(v.pid); p.Groups == nil {
		p.Groups = []uint32{}
	}
	return dc.WithPrincipal(ctx, p)
}
