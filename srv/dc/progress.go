package dc

import "context"

// ProgressKey is the key under which a ctx may have a func() that hears of [Progress].
type ProgressKey struct{}

// Progress tells who watches the operation of ctx that it is not stuck. One that goes on beyond its deadline, with a new one for each step, calls it between steps.
// It does not block.
func Progress(ctx context.Context) {
	if hear, ok := ctx.Value(ProgressKey{}).(func()); ok {
		hear()
	}
}
