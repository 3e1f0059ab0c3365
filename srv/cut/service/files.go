package service

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/cut"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/lostfiles"
	"missingos/srv/internal/paged"
	"missingos/storage"
	"missingos/storage/machine/data"
)

// maxPathsBytes bounds the paths in a reply of Files.
const maxPathsBytes = 2 * dc.MiB

// Files implements cutpb.BackupServer.
func (c *Coordinator) Files(ctx context.Context, req *cutpb.FilesRequest) (reply *cutpb.FilesReply, err error) {
	defer paged.CatchFault(&err)
	lost := map[file.BlockID]bool{}
	for _, b := range req.Blocks {
		id, err := file.ParseBlockID(b)
		if err != nil {
			return nil, err
		}
		lost[id] = true
	}
	groups := map[int]storage.Reader{}
	var states []storage.GroupState
	for _, g := range req.Groups {
		s, err := c.source(&cutpb.PageRequest{Cut: req.Cut, Group: g})
		if err != nil {
			return nil, err
		}
		number, _ := strconv.Atoi(strings.TrimPrefix(s.group.Name, dc.KindData+"/"))
		groups[number] = c.reader(ctx, req.Cut, s)
		states = append(states, storage.GroupState{Reader: groups[number], Group: dc.GroupID(g)})
	}
	namer := lostfiles.New(data.MergeLayouts(states), groups)
	var all []lostfiles.File
	for number := range groups {
		all = append(all, namer.Damaged(number, lost)...)
	}
	slices.SortFunc(all, func(a, b lostfiles.File) int { return cmp.Compare(a.Path, b.Path) })
	reply, size := &cutpb.FilesReply{}, 0
	for _, f := range all {
		if size += len(f.Path); size > maxPathsBytes {
			reply.More++
		} else {
			reply.Files = append(reply.Files, &cutpb.File{Path: []byte(f.Path), Bytes: f.Bytes})
		}
	}
	return reply, nil
}

// reader reads a data group of a cut.
func (c *Coordinator) reader(ctx context.Context, id uint64, s *source) paged.Reader {
	return func(span storage.Span, limit uint32) (rows []paged.Row, more bool, err error) {
		var reply *cutpb.RowsReply
		page := &cutpb.PageRequest{Cut: id, Group: s.group.Id}
		err = c.readPage(ctx, s, page, func(ctx context.Context, node cutpb.MemberClient, at *cutpb.PageRequest) error {
			reply, err = node.Scan(ctx, &cutpb.ScanRequest{
				Header: at.Header, Cut: at.Cut, Group: at.Group, Index: at.Index,
				Start: span.Start, End: span.End, Reverse: span.Reverse, Limit: limit,
			})
			return err
		})
		for rest := reply.GetRows(); len(rest) > 0 && err == nil; {
			var row cut.Row
			row, rest, err = cut.TakeRow(rest)
			rows = append(rows, paged.Row{Key: row.Key, Value: row.Value})
		}
		return rows, !reply.GetDone(), err
	}
}

// Scan implements cutpb.MemberServer.
func (m *Member) Scan(_ context.Context, req *cutpb.ScanRequest) (*cutpb.RowsReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	if dc.GroupID(req.Group) == dc.MetaGroup { // it has the cluster's keys
		return nil, dc.Errorf(dc.Denied, "backup", "", "the meta group cannot be scanned")
	}
	reply, count := &cutpb.RowsReply{Done: true}, uint32(0)
	return reply, m.read(req.Cut, dc.GroupID(req.Group), dc.Index(req.Index), func(h *storage.Held) error {
		return h.View(func(rd storage.Reader) error {
			for key, value := range rd.Scan(storage.Span{Start: req.Start, End: req.End, Reverse: req.Reverse}) {
				if count++; count > max(req.Limit, 1) || len(reply.Rows) >= pageBytes {
					reply.Done = false
					break
				}
				reply.Rows = cut.AppendRow(reply.Rows, cut.Row{Key: key, Value: value})
			}
			return nil
		})
	})
}
