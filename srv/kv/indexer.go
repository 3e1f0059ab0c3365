package kv

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
	"missingos/storage/text"
)

// The leader keeps the text indexes of its group up to date (docs/design/search.md).
const (
	indexDelay   = 100 * time.Millisecond // for which changes are gathered, unless a search waits for them
	updateBytes  = 1 * dc.MiB             // of values, after which an update takes no more rows
	updateKeys   = 8192                   // taken from the queue by one update, with repeated ones
	compactSteps = 8                      // between two updates
	paceLag      = 500 * time.Millisecond // above which bulk writes wait for the indexer
	paceWait     = time.Second            // for each of their commands, at most
)

// A textSource turns rows into the documents of one index.
type textSource struct {
	analyzer text.Analyzer
	isJSON   bool
	field    jsonfield.Path
}

func sourceOf(spec *command.KVIndexSpec) (s textSource, err error) {
	if s.analyzer, err = text.NewAnalyzer(spec.Language); err == nil && spec.Field != "" {
		s.isJSON = true
		s.field, err = jsonfield.ParsePath(spec.Field)
	}
	if spec.Format013 {
		s.analyzer = s.analyzer.Second()
	}
	return s, err
}

// document returns a deletion if the row is nil or has no string in the field.
func (s textSource) document(key []byte, row *command.KVRow) text.Document {
	doc := text.Document{Key: key, Revision: dc.Revision(row.GetRevision()), Text: row.GetValue(), Deleted: row == nil}
	if s.isJSON {
		found := s.field.Strings(doc.Text)
		doc.Text, doc.Deleted = []byte(strings.Join(found, text.Boundary)), len(found) == 0
	}
	return doc
}

// indexText advances each text index of a table by one update and a few steps of compaction.
func (t *term) indexText(ctx context.Context, table uint64) (_ int64, err error) {
	var names []string
	err = t.local(table, func(_ kv.Rows, open *kv.Table) {
		for _, x := range open.Texts() {
			names = append(names, x.Spec.Name)
		}
	})
	for _, name := range names {
		more, failure := t.stepText(ctx, table, name, planUpdate)
		compacting := failure == nil
		for i := 0; i < compactSteps && compacting; i++ {
			compacting, failure = t.stepText(ctx, table, name, planCompaction)
		}
		if errors.Is(failure, dc.Conflict) || errors.Is(failure, dc.NotFound) { // a late proposal or a drop came first
			more, failure = true, nil
		}
		if more || compacting { // at once, even if another step has failed
			t.texts.add(table, 0)
		}
		err = cmp.Or(err, failure)
	}
	return 0, err
}

// A textPlan is one step of the indexer.
type textPlan struct {
	batches []text.Batch
	taken   uint64 // keys that the last batch takes from the queue
	more    bool   // another step of this kind is due
	urgent  bool   // it may use the reserve of a full disk, because it frees space or searches wait for it
}

// stepText computes a step from this replica's state and proposes it.
func (t *term) stepText(
	ctx context.Context, table uint64, name string, plan func(kv.Rows, kv.TextIndex) (textPlan, error),
) (more bool, err error) {
	var x kv.TextIndex
	var p textPlan
	err = t.r.Local(withTable("kv.index", table, func(rd kv.Rows, open *kv.Table) (err error) {
		if x, err = open.TextNamed("kv.index", name); err == nil {
			p, err = plan(rd, x)
		}
		return err
	}))
	if err != nil {
		return false, err
	}
	if p.urgent {
		ctx = replica.Freeing(ctx)
	}
	for i, batch := range p.batches {
		c := &command.KVTextUpdate{Table: table, Index: x.Spec.Id, IfUpdates: x.Queue.Updates + uint64(i)}
		for _, w := range batch {
			c.Writes = command.AppendPair(c.Writes, string(w.Key), w.Value)
		}
		if i == len(p.batches)-1 {
			c.Taken = p.taken
		}
		if _, err := t.do(ctx, c); err != nil {
			return false, err
		}
	}
	return p.more, nil
}

// planUpdate indexes the present values of the oldest keys in the queue. A row that changes later is queued again.
func planUpdate(rd kv.Rows, x kv.TextIndex) (p textPlan, _ error) {
	source, err := sourceOf(x.Spec)
	if err != nil || x.Pending() == 0 {
		return p, err
	}
	var docs []text.Document
	seen, keyBytes, valueBytes := map[string]bool{}, 0, 0
	for key := range x.PendingKeys() {
		if len(docs) == text.MaxUpdateDocuments || keyBytes+len(key) > text.MaxUpdateKeyBytes || p.taken == updateKeys {
			break
		}
		if !seen[string(key)] {
			if valueBytes >= updateBytes {
				break
			}
			row := x.Row(rd, key)
			docs, seen[string(key)] = append(docs, source.document(key, row)), true
			keyBytes, valueBytes = keyBytes+len(key), valueBytes+len(row.GetValue())
		}
		p.taken++
	}
	p.more, p.urgent = p.taken < x.Pending(), !x.Building()
	p.batches, err = text.Update(x, source.analyzer, docs)
	return p, err
}

func planCompaction(_ kv.Rows, x kv.TextIndex) (textPlan, error) {
	batch, err := text.Compact(x)
	if batch == nil {
		return textPlan{}, err
	}
	pages := batch[:len(batch)-1] // the last write is the manifest
	grows := slices.ContainsFunc(pages, func(w text.Write) bool { return len(w.Value) > 0 })
	return textPlan{batches: []text.Batch{batch}, more: true, urgent: !grows}, err
}

// awaitText starts the indexer and waits, for at most limit, until no text index of a table is behind.
func (t *term) awaitText(ctx context.Context, table uint64, limit time.Duration, behind func(kv.TextIndex) bool) {
	mustWait := func() (some bool) {
		err := t.local(table, func(_ kv.Rows, open *kv.Table) { some = slices.ContainsFunc(open.Texts(), behind) })
		return some && err == nil
	}
	if !mustWait() {
		return
	}
	t.texts.add(table, 0)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for news := t.newsOf(table); mustWait(); news = t.newsOf(table) {
		select {
		case <-news:
		case <-ctx.Done():
			return
		}
	}
}

// paceBulk delays a command that can change rows faster than they are indexed: a load, a batch of transactions, or a
// part of a move. Puts are not delayed, because readers would then give up waiting for a replacement.
func (t *term) paceBulk(ctx context.Context, table uint64) {
	nowMs := t.r.Clock()
	t.awaitText(ctx, table, paceWait, func(x kv.TextIndex) bool {
		return !x.Building() && x.LagMs(nowMs) > paceLag.Milliseconds()
	})
}

// describeText completes the figures of a text index. The counts are exact when nothing is pending.
func describeText(info *dcpb.KVIndexInfo, x kv.TextIndex, nowMs int64) {
	info.Building, info.Pending, info.LagMs = x.Building(), x.Pending(), x.LagMs(nowMs)
	size, _ := text.Describe(x) // searches report a damaged index; routing depends on Stat, which must not fail
	info.Rows = max(size.Documents, info.Rows-min(info.Rows, info.Pending))
	info.Skipped = info.Rows - size.Documents
}
