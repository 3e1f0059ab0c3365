package kv

import (
	"context"
	"iter"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
	"missingos/storage/text"
)

// changeIndexes creates or drops an index, and returns when all groups of the table know.
func (s *Service) changeIndexes(
	ctx context.Context, h *dcpb.Header, asked *command.KVSetTable,
) (*dcpb.KVChangeReply, error) {
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	c := &command.KVSetTable{Table: asked.Table}
	if spec := asked.CreateIndex; spec != nil { // only these fields are the caller's to set
		if _, err := text.NewAnalyzer(spec.Language); err != nil {
			return nil, err
		}
		c.CreateIndex = &command.KVIndexSpec{
			Name: spec.Name, Text: spec.Text, Field: spec.Field, Unique: spec.Unique, Language: spec.Language,
			Format013: s.cfg.Formats.Check(dc.Format013) == nil,
		}
	} else {
		ctx, c.DropIndex = replica.Freeing(ctx), asked.DropIndex
	}
	return s.changeTable(ctx, "kv.ctl", h, c.Table, c)
}

// stepIndexes builds a part of an index, or removes a part of a dropped one.
func (t *term) stepIndexes(ctx context.Context, table uint64) (int64, error) {
	record := &command.KVTable{}
	err := t.local(table, func(_ kv.Rows, open *kv.Table) { record = open.Record })
	if !kv.NeedsIndexStep(record) && slices.ContainsFunc(record.Indexes, kv.Building) {
		return t.in(retryAfter), nil // the build has stopped at the quota, and goes on if rows are removed
	}
	if err != nil || !kv.NeedsIndexStep(record) {
		return 0, err
	}
	if len(record.DroppedIndexes) > 0 {
		ctx = replica.Freeing(ctx)
	}
	_, err = t.do(ctx, &command.KVIndexStep{Table: table})
	return t.in(sweepPause), err
}

func indexInfos(t *kv.Table, nowMs int64) (infos []*dcpb.KVIndexInfo) {
	for _, ix := range t.Record.Indexes {
		infos = append(infos, &dcpb.KVIndexInfo{
			Spec: ix.Spec, Building: kv.Building(ix), Rows: uint64(ix.Rows), Skipped: uint64(ix.Skipped),
			OverQuota: kv.Building(ix) && kv.IndexesOverQuota(t.Record), Overfull: ix.Overfull > 0,
		})
		if ix.Spec.Text {
			describeText(infos[len(infos)-1], t.Text(ix), nowMs)
		}
	}
	return infos
}

func lookupOf(r *dcpb.KVScanRequest) kv.Lookup {
	q := r.Lookup
	l := kv.Lookup{
		Index: q.Index, Start: jsonfield.Value(q.Start), End: jsonfield.Value(q.End),
		AfterValue: jsonfield.Value(q.AfterValue), AfterKey: q.AfterKey, Prefix: r.Prefix, Reverse: r.Reverse,
	}
	for _, v := range q.Equal {
		l.Equal = append(l.Equal, jsonfield.Value(v))
	}
	return l
}

// scanned yields the rows of a scan, each with whether the caller may see it. A look-up does not report the rows that
// the caller may not read, because that would reveal their values.
func scanned(
	ctx context.Context, r *dcpb.KVScanRequest, rd kv.Rows, t *kv.Table, part kv.Part, v *kv.Viewer, isPast bool,
) (iter.Seq2[kv.Entry, bool], error) {
	const op = "kv.scan"
	if r.Lookup == nil {
		spec := kv.ScanSpec{From: r.From, To: r.To, After: r.After, Prefix: r.Prefix, Reverse: r.Reverse}
		return v.Scan(part.Of(rd), isPast, r.Table, spec, toRead(!r.KeysOnly || r.Match != "")), nil
	}
	if r.At != 0 {
		return nil, dc.Errorf(dc.Invalid, op, "", "an index has no history: leave out either at or index")
	}
	found, err := t.Lookup(op, rd, part, v, lookupOf(r))
	return func(yield func(kv.Entry, bool) bool) {
		found(func(e kv.Entry) bool { return ctx.Err() == nil && (e.Row == nil || yield(e, true)) })
	}, err
}
