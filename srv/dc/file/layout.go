package file

import (
	"cmp"
	"context"
)

// A Layout says how blocks are stored: in how many copies, and whether they may be compressed. Zero is the default,
// [Replicas] compressed copies. Its values are stored.
type Layout uint8

const (
	layoutReplicas     Layout = 0x0f
	layoutUncompressed Layout = 0x10
)

// NewLayout makes the layout with 1 to [MaxReplicas] copies.
func NewLayout(replicas int, uncompressed bool) (l Layout) {
	if replicas != Replicas {
		l = Layout(replicas)
	}
	if uncompressed {
		l |= layoutUncompressed
	}
	return l
}

// Replicas is how many nodes hold a block, if there are as many.
func (l Layout) Replicas() int { return cmp.Or(int(l&layoutReplicas), Replicas) }

// Reduced tells that a block has fewer copies than the default.
func (l Layout) Reduced() bool { return l.Replicas() < Replicas }

// Uncompressed tells that stores must not compress a block.
func (l Layout) Uncompressed() bool { return l&layoutUncompressed != 0 }

type layoutKey struct{}

// WithLayout gives a layout to the blocks that are written with ctx.
func WithLayout(ctx context.Context, l Layout) context.Context {
	if l == LayoutOf(ctx) {
		return ctx
	}
	return context.WithValue(ctx, layoutKey{}, l)
}

// LayoutOf returns what [WithLayout] has set, or the default.
func LayoutOf(ctx context.Context) Layout {
	l, _ := ctx.Value(layoutKey{}).(Layout)
	return l
}

// A BlockPut is a block for a node's store.
type BlockPut struct {
	Block BlockID
	Ino   Ino
	Data  []byte
	Sums  Sums // of Data; if there are none, the store computes them

	Verify       bool // Sums are another node's
	Replace      bool // it takes the place of a damaged copy
	Uncompressed bool
	Reserve      Reserve
}
