package file

import "context"

// A Reserve says why a block may be stored when the stores are full. Each reaches further into their headroom than
// those before it (docs/design/space.md). Its values are sent between nodes.
type Reserve uint8

// The reserves.
const (
	NoReserve     Reserve = iota
	RepairReserve         // for a block that would not survive another loss
	ShrinkReserve         // for coding and compaction, which free more than they write
	DeleteReserve         // for mounting a disk, and deleting files in it
)

type reserveKey struct{}

// WithReserve lets the blocks that are written with ctx use a reserve.
func WithReserve(ctx context.Context, r Reserve) context.Context {
	return context.WithValue(ctx, reserveKey{}, r)
}

// ReserveOf returns what [WithReserve] has set.
func ReserveOf(ctx context.Context) Reserve {
	r, _ := ctx.Value(reserveKey{}).(Reserve)
	return r
}
