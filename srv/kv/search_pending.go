package kv

import (
	"cmp"
	"context"
	"slices"

	"missingos/srv/dcpb"
	"missingos/storage/text"
)

// collectPending adds the best matches among the rows that have changed since they were indexed, and returns the keys
// of all those rows. The index alone could have one row of a transaction and lack another.
func (q *search) collectPending(ctx context.Context, stats text.Stats) (pending map[string]bool, _ error) {
	pending = map[string]bool{}
	for key := range q.index.PendingKeys() {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if pending[string(key)] || !q.part.Has(key) {
			continue
		}
		pending[string(key)] = true
		row := q.index.Row(q.rows, key)
		if row == nil || !q.mayRead(key, row) {
			continue
		}
		if score, ok := q.query.Score(q.source.analyzer, q.source.document(key, row).Text, stats); ok {
			q.reply.Hits = append(q.reply.Hits, &dcpb.KVHit{Key: key, Score: score})
		}
	}
	q.keepBest()
	return pending, nil
}

// keepBest sorts the hits, and cuts them to the limit.
func (q *search) keepBest() {
	hits := q.reply.Hits
	slices.SortStableFunc(hits, func(a, b *dcpb.KVHit) int { return cmp.Compare(b.Score, a.Score) })
	q.reply.Hits = hits[:min(len(hits), int(q.request.Limit))]
}
