package kv

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replace"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
	"missingos/storage/text"
)

const (
	opSearch = "kv.search"
	// searchWait is how long one call waits for the indexer. The client then asks again.
	searchWait = 500 * time.Millisecond
)

// Search answers a query from the group's part of a text index, once that has all changes from before the search.
func (s *Service) Search(ctx context.Context, r *dcpb.KVSearchRequest) (*dcpb.KVSearchReply, error) {
	if err := dc.CheckSearchLimit(int(r.Limit)); err != nil {
		return nil, err
	}
	leading, _, err := s.admit(opSearch, r.Header)
	if err != nil {
		return nil, err
	}
	t, err := s.termOf(leading.Group())
	if err != nil {
		return nil, err
	}
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, err
	}
	q := &search{request: r, caller: callerOf(r.Header, perm), reply: &dcpb.KVSearchReply{Position: r.Position}}
	if err = t.trySearch(ctx, q); err == nil && q.reply.Behind {
		t.awaitText(ctx, r.Table, searchWait, func(x kv.TextIndex) bool {
			return x.Spec.Id == q.reply.IndexId && !x.Reached(q.reply.Position)
		})
		err = t.trySearch(ctx, q)
	}
	return q.reply, err
}

// A search is one call of Search.
type search struct {
	request *dcpb.KVSearchRequest
	caller  *command.KVCaller
	reply   *dcpb.KVSearchReply

	// The rest is valid within one view.
	rows   kv.Rows
	part   kv.Part
	viewer *kv.Viewer
	index  kv.TextIndex
	source textSource
	query  *text.Query
}

// trySearch fills in the reply from one view. Before it chooses a position, it waits for values that are being
// replaced, and for prepared transactions, which may have been acknowledged already.
func (t *term) trySearch(ctx context.Context, q *search) error {
	r, isFirst := q.request, q.reply.Position == 0
	read := wideRead{op: opSearch, header: r.Header, table: r.Table, wanted: func([]byte) bool { return isFirst }}
	if isFirst {
		read.replaced = func(k replace.Key) bool { return k.Table == r.Table }
	}
	return t.viewAcknowledged(ctx, read, func(rd kv.Rows, table *kv.Table) error {
		if err := q.open(rd, table); err != nil {
			return err
		}
		if q.reply.IndexId = q.index.Spec.Id; q.reply.Position == 0 {
			q.reply.Position = q.index.Queue.Queued
		}
		if q.reply.Behind = !q.index.Reached(q.reply.Position); q.reply.Behind {
			return nil
		}
		select {
		case t.evaluating <- struct{}{}:
			defer func() { <-t.evaluating }()
			return q.evaluate(ctx)
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

func (q *search) evaluate(ctx context.Context) error {
	matches, err := text.Evaluate(ctx, q.index, q.query)
	if err != nil {
		return err
	}
	if q.request.Limit > 0 {
		return q.collect(ctx, matches)
	}
	own := matches.Stats()
	q.reply.Stats = &dcpb.KVSearchStats{Documents: own.Documents, Words: own.Words, Hits: own.Hits}
	return nil
}

// open checks the request against a view.
func (q *search) open(rd kv.Rows, t *kv.Table) (err error) {
	r := q.request
	q.rows, q.viewer = rd, kv.NewViewer(opSearch, rd, r.Table, q.caller)
	if err = q.viewer.CheckPrefix(nil); err != nil {
		return err
	}
	if q.part, err = partOf(t, opSearch, r.Spans); err != nil {
		return err
	}
	if q.index, err = t.TextNamed(opSearch, r.Index); err != nil {
		return err
	}
	if q.source, err = sourceOf(q.index.Spec); err != nil {
		return err
	}
	q.query, err = text.Parse(q.source.analyzer, string(r.Query))
	return err
}

// collect adds the best matches to the reply. It reads the row of each, because the index knows neither permissions nor
// the latest changes.
func (q *search) collect(ctx context.Context, matches *text.Matches) error {
	sum, mayRead, passed := q.request.Stats, q.viewer.Reader(nil), 0
	stats := text.Stats{Documents: sum.GetDocuments(), Words: sum.GetWords(), Hits: sum.GetHits()}
	for hit, err := range matches.Ranked(stats) {
		switch {
		case err != nil:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case !q.part.Has(hit.Key):
			continue
		}
		row := q.index.Row(q.rows, hit.Key)
		if row != nil && mayRead(hit.Key, row) && q.stillMatches(hit, row) {
			q.reply.Hits = append(q.reply.Hits, &dcpb.KVHit{Key: hit.Key, Score: hit.Score})
		} else if passed++; passed > dc.MaxSearchHiddenRows {
			return dc.Errorf(dc.TooLarge, opSearch, "", "the query is too expensive: it matches more than %d rows "+
				"that you may not read (MaxSearchHiddenRows); use rarer words", dc.MaxSearchHiddenRows)
		}
		if len(q.reply.Hits) == int(q.request.Limit) {
			break
		}
	}
	return nil
}

// stillMatches keeps a row from being found by the words of an earlier value, which may have had another mode.
func (q *search) stillMatches(hit text.Hit, row *command.KVRow) bool {
	if q.index.Pending() == 0 || dc.Revision(row.Revision) == hit.Revision {
		return true
	}
	return q.query.Match(q.source.analyzer, q.source.document(hit.Key, row).Text)
}
