package kv

import (
	"bytes"
	"cmp"
	"context"
	"regexp"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/machine/kv"
)

const (
	// pageBytes is about how much one message of a scan or a watch holds.
	pageBytes = 128 * dc.KiB
	// deniedRowBytes is what a row that is left out counts for in a page.
	deniedRowBytes = 64
	// holdFor is how long an answer about changes is held back while there are none: less than a client waits for one.
	holdFor = 2 * time.Second
)

// Scan streams the rows of a table as of one moment. The moment is held as long as the stream lasts; ctx bounds that.
func (s *Service) Scan(r *dcpb.KVScanRequest, out grpc.ServerStreamingServer[dcpb.KVScanReply]) error {
	const op = "kv.scan"
	match, err := regexp.Compile(r.Match[:min(len(r.Match), dc.MaxKeyBytes)])
	if err != nil || len(r.Match) > dc.MaxKeyBytes {
		return dc.Errorf(dc.Invalid, op, "", "match: expected a regular expression of up to %d bytes: %.200v",
			dc.MaxKeyBytes, err)
	}
	if r.TablePerm, err = s.tablePerm(out.Context(), r.Header, r.Table, r.TablePerm); err != nil {
		return err
	}
	if r.At == 0 && r.Lookup == nil { // after the loss of this leader, the scan goes on as of the revision that it gets
		if err := s.markTime(out.Context(), op, r.Header, r.Table); err != nil {
			return err
		}
	}
	return s.viewSettled(out.Context(), scanRead(op, r), func(rd kv.Rows, open *kv.Table) error {
		part, err := partOf(open, op, r.Spans)
		if err != nil {
			return err
		}
		t, now := kv.Totals(rd, r.Table)
		viewer := kv.NewViewer(op, rd, r.Table, callerOf(r.Header, r.TablePerm))
		if rd, err = kv.At(rd, op, r.Table, r.At); err != nil {
			return err
		}
		rows, err := scanned(out.Context(), r, rd, open, part, viewer, r.At != 0 && r.At != uint64(now))
		if err != nil {
			return err
		}
		page, size, n := &dcpb.KVScanReply{IndexId: open.Index(r.Lookup.GetIndex()).GetSpec().GetId()}, 0, uint64(0)
		if page.Commits = t.Commits; t.HistoryMs > 0 && r.Lookup == nil {
			page.At = cmp.Or(r.At, uint64(now))
		}
		if len(r.Spans) > 0 { // the client waits until all groups have taken their moment
			if err := out.Send(page); err != nil {
				return err
			}
			page = &dcpb.KVScanReply{}
		}
		for e, visible := range rows {
			if !visible && r.TablePerm == nil { // a node before 0.12 would not notice that something is missing
				return dc.Errorf(dc.Denied, op, "", "the scan includes rows that the caller may not read")
			}
			if !visible {
				page.Denied, size = true, size+deniedRowBytes
			} else if r.Match == "" || match.Match(e.Row.Value) {
				p := &dcpb.KVPair{Key: e.Key, Revision: e.Row.Revision, Indexed: []byte(e.Indexed)}
				if r.Expires {
					p.ExpiresMs = e.Row.ExpiresMs
				}
				if !r.KeysOnly {
					p.Value = e.Row.Value
				}
				if page.Rows, n = append(page.Rows, p), n+1; n == r.Limit {
					break
				}
			}
			if size += len(e.Key) + len(e.Row.GetValue()); size >= pageBytes { // also an empty page: it finds out whether the reader has gone
				if err := out.Send(page); err != nil {
					return err
				}
				page, size = &dcpb.KVScanReply{}, 0
			}
		}
		return cmp.Or(out.Context().Err(), out.Send(page))
	})
}

// Changes gives a page of a table's history. If that would be empty, it waits a while for the table to change.
func (s *Service) Changes(ctx context.Context, r *dcpb.KVChangesRequest) (*dcpb.KVChangesReply, error) {
	news := s.newsOf(r.Table)
	reply, more, err := s.changes(ctx, r)
	if err != nil || more || r.AtOnce || len(reply.Changes) > 0 {
		return reply, err
	}
	select {
	case <-news:
	case <-time.After(holdFor):
	case <-ctx.Done():
	}
	reply, _, err = s.changes(ctx, &dcpb.KVChangesRequest{
		Header: r.Header, Table: r.Table, From: reply.From, After: reply.After, Prefix: r.Prefix, Spans: r.Spans,
		TablePerm: r.TablePerm,
	})
	return reply, err
}

func (s *Service) changes(ctx context.Context, r *dcpb.KVChangesRequest) (reply *dcpb.KVChangesReply, more bool, err error) {
	perm, err := s.tablePerm(ctx, r.Header, r.Table, r.TablePerm)
	if err != nil {
		return nil, false, err
	}
	read := wideRead{op: "kv.watch", header: r.Header, table: r.Table, keys: noKeys}
	read.wanted = func(key []byte) bool { return bytes.HasPrefix(key, r.Prefix) }
	err = s.viewAcknowledged(ctx, read, func(rd kv.Rows, t *kv.Table) error {
		part, err := partOf(t, "kv.watch", r.Spans)
		if err != nil {
			return err
		}
		viewer := kv.NewViewer("kv.watch", rd, r.Table, callerOf(r.Header, perm))
		if err := viewer.CheckPrefix(r.Prefix); err != nil {
			return err
		}
		wanted := func(key []byte) bool { return read.wanted(key) && part.Has(key) }
		changes, next, cut, err := kv.Changes(rd, r.Table, kv.Position{Revision: r.From, After: r.After}, wanted, pageBytes)
		reply, more = &dcpb.KVChangesReply{From: next.Revision, After: next.After}, cut
		for _, c := range viewer.Visible(changes, r.Prefix) {
			reply.Changes = append(reply.Changes, &dcpb.KVPair{Key: c.Key, Value: c.Row.GetValue(), Revision: c.Revision, Deleted: c.Row == nil})
		}
		return err
	})
	return reply, more, err
}

// newsOf is closed at the next change of a table, and when one of its text indexes advances.
func (s *Service) newsOf(table uint64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.news[table] == nil {
		s.news[table] = make(chan struct{})
	}
	return s.news[table]
}

func (s *Service) wakeWatchers(events []any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range events {
		var table uint64
		switch e := e.(type) {
		case kv.Changed:
			table = e.Table
		case kv.TextIndexed:
			table = e.Table
		case kv.Dropped:
			table = e.Table
		}
		if c := s.news[table]; c != nil {
			close(c)
			delete(s.news, table)
		}
	}
}
