package replica

import "context"

type untilKey struct{}

// Until marks a proposal that relies on what its leader has in memory. It is refused with dc.NotLeader if ended, the
// end of Kind.Lead's context, is closed before it enters the log. An unmarked proposal that is held up may enter the
// log in a later term of the same node.
func Until(ctx context.Context, ended <-chan struct{}) context.Context {
	return context.WithValue(ctx, untilKey{}, ended)
}

// UntilOf returns the channel that was given to [Until], or nil.
func UntilOf(ctx context.Context) <-chan struct{} {
	ended, _ := ctx.Value(untilKey{}).(<-chan struct{})
	return ended
}
