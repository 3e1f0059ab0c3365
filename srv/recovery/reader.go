package recovery

import (
	"bytes"
	"context"
	"iter"

	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
)

// Most scans want one row or all, so pages begin small and grow.
const (
	firstPageRows = 8
	maxPageRows   = 4096
)

// A reader reads a group's state from a survivor. Like every storage.Reader, it fails by a panic with *storage.Fault.
type reader struct {
	read func(req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error)
}

// newReader reads the state that group g will go on with.
func newReader(ctx context.Context, g *group, from Survivor) reader {
	return reader{func(req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
		if g.best == nil || ctx.Err() != nil {
			return &recoverypb.ReadReply{}, ctx.Err()
		}
		req.Group, req.Kind = g.Id, g.Kind
		return from.Read(ctx, req)
	}}
}

func (r reader) page(s storage.Span, limit uint32) *recoverypb.ReadReply {
	reply, err := r.read(&recoverypb.ReadRequest{
		Start: s.Start, End: s.End, Reverse: s.Reverse, KeysOnly: s.KeysOnly, Limit: limit,
	})
	if err != nil {
		panic(&storage.Fault{Err: err})
	}
	return reply
}

func successor(key []byte) []byte { return append(bytes.Clone(key), 0) }

func (r reader) Get(key []byte) ([]byte, bool) {
	for _, row := range r.page(storage.Span{Start: key, End: successor(key)}, 1).Rows {
		return row.Value, true
	}
	return nil, false
}

func (r reader) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for s, limit := span, uint32(firstPageRows); ; limit = min(8*limit, maxPageRows) {
			page := r.page(s, limit)
			for _, row := range page.Rows {
				if !yield(row.Key, row.Value) {
					return
				}
			}
			if !page.More {
				return
			}
			if last := page.Rows[len(page.Rows)-1].Key; s.Reverse {
				s.End = last
			} else {
				s.Start = successor(last)
			}
		}
	}
}

// catchFault turns the panic of a reader into an error.
func catchFault(err *error) {
	switch p := recover().(type) {
	case nil:
	case *storage.Fault:
		*err = p.Err
	default:
		panic(p)
	}
}
