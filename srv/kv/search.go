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
	rows    kv.Rows
	part    kv.Part
	mayRead func([]byte, *command.KVRow) bool
	index   kv.TextIndex
	source  textSource
	query   *text.Query
	hidden  int // rows that were read, and that the caller may not read
}

// trySearch fills in the reply from one view. Before it chooses a position, it waits for values that are being
// replaced, and for prepared transactions, which may have been acknowledged already. A view for hits
// has no prepared transaction at all, since another group may have applied its part.
func (t *term) trySearch(ctx context.Context, q *search) error {
	r := q.request
	read := wideRead{op: opSearch, header: r.Header, table: r.Table}
	if q.reply.Position == 0 {
		read.wanted, read.replaced = anyKey, func(k replace.Key) bool { return k.Table == r.Table }
	}
	view := t.viewAcknowledged
	if r.Limit > 0 {
		view, read.wanted = t.viewSettled, anyKey
	}
	return view(ctx, read, func(rd kv.Rows, table *kv.Table) error {
		if err := q.open(rd, table); err != nil {
			return err
		}
		q.reply.Commits = new(table.Record.Commits)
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
	sum := q.request.Stats
	stats := text.Stats{Documents: sum.GetDocuments(), Words: sum.GetWords(), Hits: sum.GetHits()}
	if !matches.Accepts(stats) {
		if stats, err = q.count(ctx, matches); err != nil {
			return err
		}
	}
	if q.request.Limit > 0 {
		return q.collect(ctx, matches, stats)
	}
	q.reply.Stats = &dcpb.KVSearchStats{Documents: stats.Documents, Words: stats.Words, Hits: stats.Hits}
	return nil
}

// open checks the request against a view.
func (q *search) open(rd kv.Rows, t *kv.Table) (err error) {
	r := q.request
	viewer := kv.NewViewer(opSearch, rd, r.Table, q.caller)
	q.rows, q.mayRead = rd, viewer.Reader(nil)
	if err = viewer.CheckPrefix(nil); err != nil {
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

// count returns the group's counts, without the words of rows that the caller may not read.
func (q *search) count(ctx context.Context, matches *text.Matches) (text.Stats, error) {
	if !q.index.HidesFrom(q.caller.GetUid()) {
		return matches.Stats(), nil
	}
	return matches.VisibleStats(func(hit text.Hit) (bool, error) {
		row, err := q.readable(ctx, hit)
		return row != nil && q.isIndexed(hit, row), err
	})
}

// collect adds the best matches to the reply. No row is found by the words of an earlier value, which may have had
// another mode.
func (q *search) collect(ctx context.Context, matches *text.Matches, stats text.Stats) error {
	q.hidden = 0
	pending, err := q.collectPending(ctx, stats)
	if err != nil {
		return err
	}
	defer q.keepBest()
	most := len(q.reply.Hits) + int(q.request.Limit)
	for hit, err := range matches.Ranked(stats) {
		if err != nil || len(q.reply.Hits) == most {
			return err
		}
		if pending[string(hit.Key)] {
			continue
		}
		row, err := q.readable(ctx, hit)
		if err != nil {
			return err
		}
		if row != nil {
			q.reply.Hits = append(q.reply.Hits, &dcpb.KVHit{Key: hit.Key, Score: hit.Score})
		}
	}
	return nil
}

// readable returns the present row of a hit; nil if it is gone, was not asked for, or the caller may not read it.
func (q *search) readable(ctx context.Context, hit text.Hit) (*command.KVRow, error) {
	if err := ctx.Err(); err != nil || !q.part.Has(hit.Key) {
		return nil, err
	}
	if row := q.index.Row(q.rows, hit.Key); row == nil || q.mayRead(hit.Key, row) {
		return row, nil
	}
	if q.hidden++; q.hidden > dc.MaxSearchHiddenRows {
		return nil, dc.Errorf(dc.TooLarge, opSearch, "", "the query is too expensive: its words are in more than %d "+
			"rows that you may not read (MaxSearchHiddenRows); use rarer words", dc.MaxSearchHiddenRows)
	}
	return nil, nil
}

// isIndexed tells whether a hit is certainly of the row's present value.
func (q *search) isIndexed(hit text.Hit, row *command.KVRow) bool {
	return q.index.Pending() == 0 || dc.Revision(row.Revision) == hit.Revision
}
