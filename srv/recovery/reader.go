package recovery

import (
	"context"

	"missingos/srv/internal/paged"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
)

// newReader reads from a survivor the state that group g will go on with.
func newReader(ctx context.Context, g *group, from Survivor) paged.Reader {
	return func(s storage.Span, limit uint32) (rows []paged.Row, more bool, _ error) {
		if g.best == nil || ctx.Err() != nil {
			return nil, false, ctx.Err()
		}
		reply, err := from.Read(ctx, &recoverypb.ReadRequest{
			Group: g.Id, Kind: g.Kind,
			Start: s.Start, End: s.End, Reverse: s.Reverse, KeysOnly: s.KeysOnly, Limit: limit,
		})
		for _, row := range reply.GetRows() {
			rows = append(rows, paged.Row{Key: row.Key, Value: row.Value})
		}
		return rows, reply.GetMore(), err
	}
}
