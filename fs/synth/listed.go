package synth

import "context"

// An Unlister is a node that a [Static] directory may have to leave out of its listing. Programs such as `grep -r` read
// every file that is listed, so none may be whose reading consumes something, disturbs a task or does not end. It is
// still found by its name.
//
// A [Stream] and a [Clone] decide by themselves. A file that has a stream handle of its own must implement this.
type Unlister interface {
	Unlisted(ctx context.Context) bool
}

// Unlisted implements [Unlister].
func (f *streamFile) Unlisted(context.Context) bool { return !f.s.Ends }

// Unlisted implements [Unlister]. Without Empty, a read alone gives only the usage.
func (f *cloneFile) Unlisted(context.Context) bool { return f.s.Empty && !f.s.Ends }

func (c Named) listed(ctx context.Context) bool {
	u, ok := c.Node.(Unlister)
	return !c.Hidden && (!ok || !u.Unlisted(ctx))
}
