package client

import (
	"context"
	"sync/atomic"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// A Replacement is a series of writes to one row or lock file whose intermediate values nobody should read. The
// leader makes readers wait from its first step until it is ended or its writer pauses for dc.ReplacePause.
type Replacement struct {
	id    uint64
	begun atomic.Bool
	lazy  atomic.Bool // see EndLazily
}

// NewReplacement returns a replacement that has no step yet.
func NewReplacement() *Replacement { return &Replacement{id: randomID()} }

// Begun reports whether a step was sent, so that a leader may know of r.
func (r *Replacement) Begun() bool { return r != nil && r.begun.Load() }

type (
	replacementKey struct{}
	waitKey        struct{}
)

// WithReplacement makes the puts and creations under ctx steps of r, which may be nil.
func WithReplacement(ctx context.Context, r *Replacement) context.Context {
	return context.WithValue(ctx, replacementKey{}, r)
}

// WithWait says whether gets under ctx wait for a replacement that is under way. Without it those that fetch the
// value wait and the others do not.
func WithWait(ctx context.Context, wait bool) context.Context {
	return context.WithValue(ctx, waitKey{}, wait)
}

// HoldReaders is a step of r that writes nothing. With end it ends r instead.
func (k *KV) HoldReaders(ctx context.Context, t Descriptor, key string, r *Replacement, end bool) error {
	id, _ := r.step()
	route := k.c.Query
	if !end {
		route = k.c.Mutate // which gives up this node's short leases
	}
	return k.routed(ctx, t, func(l *kvLayout) error {
		g := l.groupOf(key)
		send := func(others []*dcpb.ReplacementEnd) error {
			_, err := kvCall(ctx, route, g,
				func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
					return c.Replace(ctx, &dcpb.KVReplaceRequest{
						Header: h, Table: t.ID, Key: []byte(key), Replacement: id, End: end, Ends: others,
					})
				})
			return err
		}
		if end {
			return k.c.endReplacement(ctx, g, t.ID, key, r, send)
		}
		return send(nil)
	})
}

// HoldReaders is a step of r that writes nothing. With end it ends r instead.
func (l *Lock) HoldReaders(ctx context.Context, path string, r *Replacement, end bool) error {
	id, _ := r.step()
	g, err := l.c.Group(LockGroup)
	if err != nil {
		return err
	}
	send := func(others []*dcpb.ReplacementEnd) error {
		_, err := lockCall(ctx, l, !end, // a mutation gives up this node's short leases
			func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockChangeReply, error) {
				return c.Replace(ctx, &dcpb.LockReplaceRequest{
					Header: h, Path: path, Replacement: id, End: end, Ends: others,
				})
			})
		return err
	}
	if end {
		return l.c.endReplacement(ctx, g, 0, path, r, send)
	}
	return send(nil)
}

// RemoveIf removes a row whose value is of a revision; dc.Conflict if it is of another.
func (k *KV) RemoveIf(ctx context.Context, t Descriptor, key string, revision dc.Revision) error {
	if err := k.c.checkCondition(revision); err != nil {
		return err
	}
	_, err := k.change(ctx, t, key,
		func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
			return c.Remove(ctx, &dcpb.KVRemoveRequest{
				Header: h, Table: t.ID, Key: []byte(key), IfRevision: uint64(revision),
			})
		})
	return err
}

// RemoveIf removes a file that is at a version; dc.Conflict if it is at another.
func (l *Lock) RemoveIf(ctx context.Context, path string, version dc.Revision) error {
	undone := replacementOf(ctx).ident()
	_, err := lockCall(ctx, l, true,
		func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockChangeReply, error) {
			return c.Remove(ctx, &dcpb.LockRemoveRequest{
				Header: h, Path: path, IfVersion: uint64(version), Replacement: undone,
			})
		})
	return err
}

// CheckRowLocks returns dc.Unsupported while a node runs a release that does not know the names of dc.RowLock.
func (l *Lock) CheckRowLocks() error { return l.c.cfg.Formats.Check(dc.Format012) }

func (c *Client) checkCondition(ifRevision dc.Revision) error {
	if ifRevision == 0 {
		return nil
	}
	return c.cfg.Formats.Check(dc.Format012)
}

func replacementOf(ctx context.Context) *Replacement {
	r, _ := ctx.Value(replacementKey{}).(*Replacement)
	return r
}

func waits(ctx context.Context, value bool) bool {
	if wait, ok := ctx.Value(waitKey{}).(bool); ok {
		return wait
	}
	return value
}

func (r *Replacement) ident() uint64 {
	if r == nil {
		return 0
	}
	return r.id
}

// step returns the id of r, 0 for nil, and whether r has had a step before this one.
func (r *Replacement) step() (id uint64, continues bool) {
	return r.ident(), r != nil && r.begun.Swap(true)
}

// A step is a change that waits to be sent in a batch, with the id of its replacement.
type step[C any] struct {
	change      *C
	replacement uint64
}

func splitSteps[C any](steps []step[C]) (changes []*C, replacements []uint64) {
	changes = make([]*C, len(steps))
	for i, s := range steps {
		if changes[i] = s.change; s.replacement == 0 {
			continue
		}
		if replacements == nil {
			replacements = make([]uint64, len(steps))
		}
		replacements[i] = s.replacement
	}
	return changes, replacements
}
