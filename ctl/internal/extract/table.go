package extract

import (
	"bytes"
	"context"
	"slices"
	"time"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/restorepb"
	"missingos/srv/dc/retry"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

const (
	rowsPerCall     = 1024
	indexesPollTime = 200 * time.Millisecond
)

// A table is one that is being restored.
type table struct {
	*Source
	id       uint64
	settings *command.KVTable
	shards   []*shard
	result   Result
}

// Table restores the table name as the table to.
func (s *Source) Table(ctx context.Context, daemon restorepb.StagingClient, name, to string) (Result, error) {
	d, err := s.descriptor(ctx, "table", name)
	if err != nil {
		return Result{}, err
	}
	t := &table{Source: s, id: d.Id, result: Result{Kind: "table"}}
	if err := t.loadGroups(ctx, d); err != nil {
		return Result{}, err
	}
	err = view(t.shards, func(states []storage.GroupState) error {
		own := make([][]*kv.Range, len(states))
		for i, g := range states {
			own[i] = kv.OwnRanges(g, t.id, states)
		}
		begin, err := t.shape(to, slices.Concat(own...))
		if err != nil {
			return err
		}
		return s.stage(ctx, daemon, begin, d, func(staged *restorepb.Staged) error {
			if err := t.addRows(ctx, daemon, staged, states, own); err != nil {
				return err
			}
			return t.configure(ctx, daemon, staged)
		})
	})
	t.result.Lost = s.lost
	return t.result, err
}

// loadGroups reads the table's home, its other groups, and those that have decided what it has open.
func (t *table) loadGroups(ctx context.Context, d *command.MetaDescriptor) error {
	for wanted := []uint64{d.Group}; ; {
		groups := t.groups(func(g backup.Group) bool { return !t.loaded(g) && slices.Contains(wanted, uint64(g.ID)) })
		if len(groups) == 0 {
			break
		}
		shards, err := t.load(ctx, "reading rows", groups, machineRows(kv.NeededFor(t.id)))
		if err != nil {
			return err
		}
		t.shards = append(t.shards, shards...)
		if err := t.salvage(ctx, d); err != nil {
			return err
		}
		err = view(shards, func(states []storage.GroupState) (err error) {
			if t.settings == nil {
				if t.settings, err = kv.HomeRecord(states[0], t.id); err != nil {
					return t.notFound("table " + d.Name)
				}
				wanted = append(wanted, t.settings.Members...)
			}
			for _, g := range states {
				wanted = append(wanted, kv.Deciders(g, t.id)...)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if t.settings == nil {
		return t.inconsistent("it lacks the group of table %s", d.Name)
	}
	if err := t.acceptLosses(ctx); err != nil {
		return err
	}
	for i, sh := range t.shards {
		err := view(slices.Concat(t.shards[:i], t.shards[i+1:]), func(others []storage.GroupState) error {
			sh.Do(func(tx storage.Tx) { kv.Conclude(tx, sh.group.ID, t.id, others) })
			return sh.Err()
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// shape checks that the ranges cover all keys once, and says how the new table is to be divided.
func (t *table) shape(name string, ranges []*kv.Range) (*restorepb.BeginRequest, error) {
	begin := &restorepb.BeginRequest{Name: name, Settings: &restorepb.BeginRequest_Table{Table: t.settings}}
	slices.SortFunc(ranges, func(a, b *kv.Range) int { return bytes.Compare(a.Start, b.Start) })
	var end []byte
	for i, r := range ranges {
		if !bytes.Equal(r.Start, end) || (len(r.End) == 0) != (i == len(ranges)-1) {
			return nil, t.inconsistent("the table's groups disagree about its range at %q", r.Start)
		}
		if end = r.End; i > 0 && !t.settings.Hashed && (!r.Auto || !t.settings.Auto) {
			begin.Splits = append(begin.Splits, r.Start)
		}
	}
	if t.settings.Hashed {
		begin.HashedRanges = uint32(min(len(ranges), dc.MaxKVHash))
	}
	if !t.settings.Auto && len(t.settings.Members) > 0 {
		t.result.note("the ranges are all in one group; `dcctl kv spread` moves them")
	}
	return begin, nil
}

func (t *table) addRows(
	ctx context.Context, daemon restorepb.StagingClient, staged *restorepb.Staged, states []storage.GroupState,
	own [][]*kv.Range,
) error {
	progress := t.phase("writing rows")
	for _, g := range states {
		record, _ := kv.Totals(g, t.id)
		progress.Total.Add(int64(record.Bytes))
	}
	var rows []*restorepb.Row
	var size, expired int64
	flush := func() error {
		reply, err := call(ctx, daemon.AddRows, &restorepb.AddRowsRequest{Staged: staged, Rows: rows})
		progress.Done.Add(size)
		rows, size, expired = nil, 0, expired+int64(reply.GetExpired())
		return err
	}
	for i, g := range states {
		for e := range kv.OwnRows(g, t.id, own[i]) {
			rows, size = append(rows, &restorepb.Row{Key: e.Key, Row: e.Row}), size+int64(len(e.Key)+len(e.Row.Value))
			if !e.Row.Dir {
				t.result.Count, t.result.Bytes = t.result.Count+1, t.result.Bytes+int64(len(e.Row.Value))
			}
			if len(rows) == rowsPerCall || size >= dc.MaxBatchBytes {
				if err := flush(); err != nil {
					return err
				}
			}
		}
	}
	err := flush()
	if t.result.Count -= expired; expired > 0 {
		t.result.note("%d rows were left out, because their time to live has ended", expired)
	}
	return err
}

// configure applies the settings, and waits until the indexes are built.
func (t *table) configure(ctx context.Context, daemon restorepb.StagingClient, staged *restorepb.Staged) error {
	t.phase("building indexes")
	notes, err := call(ctx, daemon.Configure,
		&restorepb.ConfigureRequest{Staged: staged, Settings: &restorepb.ConfigureRequest_Table{Table: t.settings}})
	t.result.Notes = append(t.result.Notes, notes.GetNotes()...)
	if t.settings.HistoryMs > 0 || t.settings.Versions > 1 {
		t.result.note("the history and the earlier versions of rows are not restored")
	}
	for err == nil {
		var indexes *restorepb.IndexesReply
		if indexes, err = call(ctx, daemon.Indexes, staged); err == nil && !indexes.Building {
			t.result.Notes = append(t.result.Notes, indexes.Failures...)
			break
		}
		retry.Sleep(ctx, indexesPollTime)
	}
	return err
}
