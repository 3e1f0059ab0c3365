package client

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// SetTableHistory says for how long a table keeps what it was; 0: not at all.
func (k *KV) SetTableHistory(ctx context.Context, t Descriptor, keep time.Duration) error {
	_, err := k.change(ctx, t, func(ctx context.Context, cc dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return cc.SetHistory(ctx, &dcpb.KVSetHistoryRequest{Header: h, Table: t.ID, Ms: keep.Milliseconds()})
	})
	return err
}

// Scan calls fn for each row in key order, as of one moment, until it returns an error. If the leader is lost in the middle, the scan of a table with
// history goes on at the next; that of another ends with dc.Internal. dc.Stale if its revision is not kept.
func (k *KV) Scan(ctx context.Context, t Descriptor, s KVScan, fn func(KVPair) error) error {
	for {
		if s.At != 0 || s.After != "" || s.Match != "" { // this also waits out an election
			if st, err := k.TableStat(ctx, t); err != nil || st.Outdated { // such a leader would pass over what it does not know
				return cmp.Or(err, error(dc.Errorf(dc.Unsupported, "kv.scan", t.Name, "at, after and match need all nodes to run 0.6 or later")))
			}
		}
		var cut error
		err := k.c.Stream(ctx, t.Group, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			cut, err = s.stream(ctx, dcpb.NewKVClient(cc), h, t.ID, fn)
			return err
		})
		if cut == nil {
			return inTable(t, k.gone(ctx, t, err))
		}
		if s.At == 0 || ctx.Err() != nil {
			return dc.Errorf(dc.Internal, "kv.scan", t.Name, "the scan was cut off; go on with after=%q: %w", s.After, cut)
		}
	}
}

// stream runs a scan on one node, and makes s what is left of it. cut is why that broke off once it had begun.
func (s *KVScan) stream(ctx context.Context, c dcpb.KVClient, h *dcpb.Header, table uint64, fn func(KVPair) error) (cut, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.Scan(ctx, &dcpb.KVScanRequest{
		Header: h, Table: table, From: []byte(s.From), To: []byte(s.To), After: []byte(s.After), Prefix: []byte(s.Prefix), Match: s.Match,
		At: uint64(s.At), Limit: s.Limit, KeysOnly: s.KeysOnly, Reverse: s.Reverse,
	})
	for begun := false; err == nil; {
		var page *dcpb.KVScanReply
		if page, err = stream.Recv(); errors.Is(err, io.EOF) {
			return nil, nil
		} else if err != nil && begun {
			return err, nil
		}
		begun, s.At = true, cmp.Or(s.At, dc.Revision(page.GetAt()))
		for _, p := range page.GetRows() {
			s.After = string(p.Key)
			if err := fn(KVPair{Key: s.After, Value: p.Value, Revision: dc.Revision(p.Revision)}); err != nil || s.Limit == 1 {
				return nil, err
			}
			s.Limit -= min(s.Limit, 1)
		}
	}
	return nil, err
}

// KVWatch says which changes to follow: those of keys with Prefix, from revision From on, and of that one after the key After.
type KVWatch struct {
	From          dc.Revision
	After, Prefix string
}

// Changes gives the next changes by revision and key, and moves w past them. It waits up to two seconds for one. dc.Stale if they are not kept.
func (k *KV) Changes(ctx context.Context, t Descriptor, w *KVWatch) (changes []KVPair, err error) {
	var reply *dcpb.KVChangesReply
	err = k.query(ctx, t, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewKVClient(cc).Changes(ctx, &dcpb.KVChangesRequest{Header: h, Table: t.ID, From: uint64(w.From), After: []byte(w.After), Prefix: []byte(w.Prefix)})
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, c := range reply.Changes {
		changes = append(changes, KVPair{Key: string(c.Key), Value: c.Value, Revision: dc.Revision(c.Revision), Deleted: c.Deleted})
	}
	w.From, w.After = dc.Revision(reply.From), string(reply.After)
	return changes, nil
}
