package restoring

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/restorepb"
	"missingos/storage/command"
)

// maxRowCalls is how many rows are given their attributes at a time. They share Raft entries.
const maxRowCalls = 128

// shapeTable gives an empty table its ranges.
func (s *Staging) shapeTable(ctx context.Context, d client.Descriptor, req *restorepb.BeginRequest) error {
	t := req.GetTable()
	err := s.tables.Configure(ctx, d, client.KVSettings{
		Auto: new(t.GetAuto()), RangeBytes: t.GetRangeBytes(), RangeLoad: t.GetRangeLoad(), Hash: req.HashedRanges,
	})
	for _, route := range req.Splits {
		if err == nil {
			err = s.tables.Split(ctx, d, string(route))
		}
	}
	return err
}

// AddRows implements restorepb.StagingServer.
func (s *Staging) AddRows(ctx context.Context, req *restorepb.AddRowsRequest) (*restorepb.AddRowsReply, error) {
	d, err := s.staged(ctx, req.Staged)
	if err != nil {
		return nil, err
	}
	reply, nowMs := &restorepb.AddRowsReply{}, s.env.Now().UnixMilli()
	var rows []*restorepb.Row
	var pairs []client.KVPair
	dirs := map[int][]*restorepb.Row{} // by depth
	for _, r := range req.Rows {
		switch expires := r.Row.GetExpiresMs(); {
		case r.Row == nil:
			return nil, dc.Errorf(dc.Invalid, "restore", req.Staged.Name, "a key has no row")
		case expires != 0 && expires <= nowMs:
			reply.Expired++
			continue
		case r.Row.Dir:
			depth := bytes.Count(r.Key, []byte("/"))
			dirs[depth] = append(dirs[depth], r)
		case !r.Row.Temporary:
			pairs = append(pairs, client.KVPair{Key: string(r.Key), Value: r.Row.Value})
		}
		rows = append(rows, r)
	}
	for _, depth := range slices.Sorted(maps.Keys(dirs)) {
		if err := eachRow(ctx, d, dirs[depth], s.makeDir); err != nil {
			return nil, err
		}
	}
	if len(pairs) > 0 {
		if _, err := s.tables.Load(ctx, d, pairs); err != nil {
			return nil, err
		}
	}
	return reply, eachRow(ctx, d, rows, s.finishRow)
}

type rowStep func(ctx context.Context, d client.Descriptor, key string, row *command.KVRow) error

func eachRow(ctx context.Context, d client.Descriptor, rows []*restorepb.Row, step rowStep) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(maxRowCalls)
	for _, r := range rows {
		calls.Go(func() error { return step(ctx, d, string(r.Key), r.Row) })
	}
	return calls.Wait()
}

// inherits tells a directory that nobody has made, and that shows the owner and mode of the one above it.
func inherits(row *command.KVRow) bool { return row.Dir && (row.Emptied || row.Created == 0) }

func (s *Staging) makeDir(ctx context.Context, d client.Descriptor, key string, row *command.KVRow) error {
	if !inherits(row) {
		_, err := s.tables.Mkdir(ctx, d, key, row.Mode)
		return err
	}
	// Such a directory is what the removal of its last row leaves.
	if _, err := s.tables.Load(ctx, d, []client.KVPair{{Key: key + "/x"}}); err != nil {
		return err
	}
	return s.tables.Remove(ctx, d, key+"/x", false)
}

// finishRow sets what a load does not carry.
func (s *Staging) finishRow(ctx context.Context, d client.Descriptor, key string, row *command.KVRow) error {
	if inherits(row) {
		return nil
	}
	if row.Temporary { // unique indexes must leave it out
		if _, err := s.tables.Put(ctx, d, key, client.KVPut{Data: row.Value, Temporary: true}); err != nil {
			return err
		}
	}
	err := s.tables.SetAttr(ctx, d, key, &row.Mode, &row.Uid, &row.Gid, new(time.UnixMilli(row.MtimeMs)))
	if err != nil || row.ExpiresMs == 0 {
		return err
	}
	return s.tables.SetTTL(ctx, d, key, millis(max(row.ExpiresMs-s.env.Now().UnixMilli(), 1)))
}

func (s *Staging) configureTable(ctx context.Context, d client.Descriptor, t *command.KVTable) (err error) {
	if t.GetTtlMs() > 0 {
		err = s.tables.SetTableTTL(ctx, d, millis(t.TtlMs))
	}
	if err == nil && t.GetHistoryMs() > 0 {
		err = s.tables.SetTableHistory(ctx, d, millis(t.HistoryMs))
	}
	if err == nil && t.GetVersions() > 1 {
		err = s.tables.Configure(ctx, d, client.KVSettings{Versions: t.Versions})
	}
	for _, index := range t.GetIndexes() {
		if err != nil {
			break
		}
		spec := index.GetSpec()
		err = s.tables.CreateIndex(ctx, d, client.KVIndex{
			Name: spec.GetName(), Text: spec.GetText(), Field: spec.GetField(), Unique: spec.GetUnique(),
			Language: spec.GetLanguage(),
		})
		if errors.Is(err, dc.Exists) { // a unique index has found duplicates, which Indexes reports
			err = nil
		}
	}
	return err
}

// Indexes implements restorepb.StagingServer.
func (s *Staging) Indexes(ctx context.Context, req *restorepb.Staged) (*restorepb.IndexesReply, error) {
	d, err := s.staged(ctx, req)
	if err != nil {
		return nil, err
	}
	stat, err := s.tables.TableStat(ctx, d)
	reply := &restorepb.IndexesReply{}
	for _, index := range stat.Indexes {
		if index.Failure != "" {
			reply.Failures = append(reply.Failures, fmt.Sprintf("index %s has failed: %q", index.Name, index.Failure))
		} else if index.Building {
			reply.Building = true
		}
	}
	return reply, err
}
