package client

import (
	"cmp"
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// KVSearch is a query of a text index.
type KVSearch struct {
	Index string
	Query string
	Limit int // at most dc.MaxSearchResults; 0: dc.SearchResults
}

// A KVHit is a row that matches a query.
type KVHit struct {
	Key   string
	Score float64 // BM25; higher is better
}

// Search returns the best matches among the rows that the caller may read, best first. It waits until the index has
// all changes that were acknowledged before the call, and returns dc.Busy if that takes too long. A bad query is
// dc.Invalid, and an expensive one dc.TooLarge.
func (k *KV) Search(ctx context.Context, t Descriptor, s KVSearch) (hits []KVHit, err error) {
	s.Limit = cmp.Or(s.Limit, dc.SearchResults)
	if err := cmp.Or(k.c.cfg.Formats.Check(dc.Format012), dc.CheckSearchLimit(s.Limit)); err != nil {
		return nil, k.named(ctx, t, err)
	}
	q := kvSearch{s, k, t, map[dc.GroupID]uint64{}}
	err = whileBuilding(ctx, func() error {
		return k.routed(ctx, t, func(l *kvLayout) (err error) {
			hits, err = q.run(ctx, sharesOf(l.runs))
			return err
		})
	})
	return hits, err
}

type kvSearch struct {
	KVSearch
	kv    *KV
	table Descriptor
	// positions has the end of each group's queue when it was first asked. Later requests wait for no more than that,
	// so that writers cannot hold up a search for ever.
	positions map[dc.GroupID]uint64
}

// run asks several groups twice, because their scores are comparable only with the counts of the whole table.
func (q kvSearch) run(ctx context.Context, shares []kvShare) (hits []KVHit, _ error) {
	var stats *dcpb.KVSearchStats
	if len(shares) > 1 {
		counts, err := q.ask(ctx, shares, 0, nil)
		if err != nil {
			return nil, err
		}
		stats = counts[0].Stats
		for _, r := range counts[1:] {
			stats.Documents, stats.Words = stats.Documents+r.Stats.Documents, stats.Words+r.Stats.Words
			for i := range min(len(stats.Hits), len(r.Stats.Hits)) {
				stats.Hits[i] += r.Stats.Hits[i]
			}
		}
	}
	replies, err := q.askAtCut(ctx, shares, stats)
	for _, r := range replies {
		for _, hit := range r.Hits {
			hits = append(hits, KVHit{string(hit.Key), hit.Score})
		}
	}
	slices.SortFunc(hits, func(a, b KVHit) int {
		return cmp.Or(cmp.Compare(b.Score, a.Score), dc.CompareKeys([]byte(a.Key), []byte(b.Key)))
	})
	return hits[:min(len(hits), q.Limit)], err
}

// askAtCut asks for the hits in views that show each transaction whole or not at all.
func (q kvSearch) askAtCut(
	ctx context.Context, shares []kvShare, stats *dcpb.KVSearchStats,
) (replies []*dcpb.KVSearchReply, _ error) {
	err := q.kv.atCut(ctx, q.table, 0, shares, "", func(cut *kvCut) (err error) {
		if replies, err = q.ask(ctx, shares, q.Limit, stats); err != nil {
			return err
		}
		for i, r := range replies {
			if r.Commits != nil {
				cut.saw(shares[i].group, *r.Commits)
			}
		}
		return cut.check()
	})
	if err != nil {
		return nil, err
	}
	return replies, nil
}

func (q kvSearch) ask(
	ctx context.Context, shares []kvShare, limit int, stats *dcpb.KVSearchStats,
) ([]*dcpb.KVSearchReply, error) {
	replies, err := askAll(shares, func(s kvShare) (*dcpb.KVSearchReply, error) {
		call := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVSearchReply, error) {
			return c.Search(ctx, &dcpb.KVSearchRequest{
				Header: h, Table: q.table.ID, TablePerm: tablePerm(ctx, q.table), Spans: s.spans,
				Index: sendable(q.Index), Query: []byte(q.Query), Limit: uint32(limit), Stats: stats,
				Position: q.positions[s.group],
			})
		}
		return kvCall(ctx, q.kv.c.Query, s.group, call)
	})
	if err != nil {
		return nil, err
	}
	ready := true
	for i, r := range replies {
		q.positions[shares[i].group] = r.Position
		ready = ready && !r.Behind && r.IndexId == replies[0].IndexId
	}
	if !ready {
		return nil, dc.Errorf(dc.Busy, "kv.search", "",
			"index %s is still being built, or is behind the table's writes; .dc/stat shows by how much", q.Index)
	}
	return replies, nil
}
