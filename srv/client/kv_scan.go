package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// List gives up to limit (at most dc.MaxScanPage) children of a directory, "" for the table, in name order after a name.
func (k *KV) List(ctx context.Context, t Descriptor, dir, after string, limit int) ([]KVRow, error) {
	return k.ListAt(ctx, t, dir, after, limit, 0)
}

// ListAt is List as of a revision, as in GetAt.
func (k *KV) ListAt(ctx context.Context, t Descriptor, dir, after string, limit int, at dc.Revision) ([]KVRow, error) {
	if limit <= 0 || limit > dc.MaxScanPage {
		limit = dc.MaxScanPage
	}
	var perm *command.KVOwner
	if at != 0 { // the kernel checks the present
		perm = tablePerm(ctx, t)
	}
	var found []*dcpb.KVRowInfo
	list := func(s kvShare, limit int) (*dcpb.KVListReply, error) {
		call := func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVListReply, error) {
			return c.List(ctx, &dcpb.KVListRequest{
				Header: h, Table: t.ID, Dir: []byte(dir), After: []byte(after), Limit: uint32(limit), At: uint64(at),
				Spans: s.spans, TablePerm: perm,
			})
		}
		return kvCall(ctx, k.c.Query, s.group, call)
	}
	err := k.routed(ctx, t, func(l *kvLayout) error {
		turns := l.listers(dir, after)
		return k.atCut(ctx, t, at, slices.Concat(turns...), "", func(cut *kvCut) (err error) {
			found, err = listInTurns(cut, turns, limit, list)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(found, func(a, b *dcpb.KVRowInfo) int { return bytes.Compare(a.Key, b.Key) })
	rows := make([]KVRow, min(limit, len(found)))
	for i := range rows {
		rows[i] = kvRow(found[i])
		rows[i].Key = string(found[i].Key)
	}
	return rows, nil
}

// listers gives whom to ask for a page of a directory: those of one element at once, and the next only if the page is not full.
func (l *kvLayout) listers(dir, after string) (turns [][]kvShare) {
	switch {
	case dir != "":
		return [][]kvShare{{{group: l.groupOf(dir)}}}
	case l.hashed:
		return [][]kvShare{sharesOf(l.runs)}
	}
	return slices.Collect(slices.Chunk(sharesOf(l.runs[l.runAt(after):]), 1))
}

// listInTurns returns names among which are the first limit. Each group is asked once, so that it shows one moment.
func listInTurns(
	cut *kvCut, turns [][]kvShare, limit int, list func(kvShare, int) (*dcpb.KVListReply, error),
) (found []*dcpb.KVRowInfo, _ error) {
	for _, shares := range turns {
		missing := limit
		for _, row := range found {
			if bytes.Compare(row.Key, shares[0].spans[0].Start) < 0 {
				missing--
			}
		}
		if missing <= 0 {
			break
		}
		replies, err := askAll(shares, func(s kvShare) (*dcpb.KVListReply, error) { return list(s, missing) })
		if err != nil {
			return nil, err
		}
		for i, r := range replies {
			cut.saw(shares[i].group, r.Commits)
			found = append(found, r.Rows...)
		}
	}
	return found, cut.check()
}

// KVScan says which rows to scan; empty bounds are none.
type KVScan struct {
	From, To, Prefix  string
	After             string      // in the order of the scan
	Match             string      // a regular expression (RE2) for values
	Start, End        string      // routes: only rows of the ranges from one bound on and before the other
	At                dc.Revision // 0: now
	Limit             uint64
	KeysOnly, Reverse bool
	SkipDenied        bool // leaving out rows that the caller may not read is no error
	Expires           bool // rows have KVPair.Expires; dc.Unsupported until the upgrade to 0.16 is finalized

	// Index selects present rows by a JSON index, and leaves out without an error those that the caller may not read.
	// From and To are then texts of values (jsonfield.Bounds), and rows come in the order of values and then keys.
	Index string
	// Value, in place of From and To, selects the rows with one value (jsonfield.Matches), in key order.
	Value string
	// AfterValue is the value of the row After in a range of an index. Without After, all its rows are passed.
	AfterValue jsonfield.Value

	// Progress, if set, is brought up to date before each row. With it, At and After, another scan can continue.
	Progress *KVScanProgress

	lookup *dcpb.KVLookup // made of the three, and of From, To and After, which are then empty
	denied bool           // some were left out
}

// KVScanProgress is what a scan has found out beside its rows.
type KVScanProgress struct {
	At     dc.Revision // that it reads; 0 in a table without history
	Denied bool        // rows were left out
}

// Scan calls fn for each row in key order, until it returns an error. All groups are read at once.
//
// A table with history is scanned as of one revision, and the scan goes on when leaders are lost; dc.Stale if the revision is not kept. Without history, each
// group gives its rows as of one moment between the call and the first row, and the loss of a leader ends the scan with dc.Internal.
// Either way, it shows each transaction whole or not at all.
//
// Rows that the caller may not read are left out, and the scan then ends with dc.Denied, after all the others.
func (k *KV) Scan(ctx context.Context, t Descriptor, s KVScan, fn func(KVPair) error) error {
	if s.Expires {
		if err := k.c.cfg.Formats.Check(dc.Format016); err != nil {
			return dc.Wrap(err, "kv.scan: expires", t.Name)
		}
	}
	if s.lookup == nil && s.Index+s.Value != "" {
		return k.lookUp(ctx, t, s, fn)
	}
	s.denied = s.Progress != nil && s.Progress.Denied
	for d, again := (detour{}), false; ; again = true {
		l, err := k.layout(ctx, t, nil)
		if err != nil {
			return k.named(ctx, t, err)
		}
		needsRevision := s.At != 0 || len(l.runs) > 1 && s.lookup == nil
		// Preparing also waits out an election.
		if again || needsRevision || s.Start+s.End != "" || !l.modern && s.After+s.Match != "" {
			if l, err = k.prepare(ctx, t, &s); err != nil {
				return err
			}
		}
		was := s.After
		var broken error
		dir := s.Prefix[:max(0, strings.LastIndexByte(s.Prefix, '/'))]
		err = k.atCut(ctx, t, s.At, sharesOf(s.runs(l)), dir, func(cut *kvCut) (err error) {
			broken, err = k.scan(ctx, t, l, cut, &s, fn)
			return err
		})
		if s.After != was {
			d = detour{}
		}
		if broken != nil && s.lookup != nil {
			if s.After != "" {
				return dc.Errorf(dc.Internal, "kv.scan", t.Name, "the look-up was cut off after %q: %w",
					s.After, broken)
			}
			broken, err = nil, broken // nothing was delivered, so it can start again
		}
		if broken != nil && (s.At == 0 || ctx.Err() != nil) {
			return dc.Errorf(dc.Internal, "kv.scan", t.Name, "the scan was cut off; resume with after=%q: %w",
				s.After, broken)
		}
		if broken == nil && err == nil && s.denied && !s.SkipDenied {
			return dc.Errorf(dc.Denied, "kv.scan", t.Name,
				"rows that you may not read were left out, and all others were returned; add the word skip-denied if "+
					"that is intended")
		}
		if broken == nil && (err == nil || !wrongEpoch(err) && !retriable(err)) {
			return k.named(ctx, t, err)
		}
		if err := d.again(ctx, cmp.Or(broken, err)); err != nil {
			return k.named(ctx, t, err)
		}
	}
}

// prepare asks how a table stands before it is scanned, and chooses the revision if it has history.
func (k *KV) prepare(ctx context.Context, t Descriptor, s *KVScan) (*kvLayout, error) {
	st, err := k.TableStat(ctx, t)
	switch { // an older leader would pass over what it does not know
	case err != nil:
		return nil, err
	case st.Outdated && (s.At != 0 || s.After+s.Match != ""):
		return nil, dc.Errorf(dc.Unsupported, "kv.scan", t.Name,
			"at, after and match are not available until all nodes are upgraded")
	case st.Settings.Auto == nil && s.Start+s.End != "":
		return nil, dc.Errorf(dc.Unsupported, "kv.scan", t.Name, "range is not available until all nodes are upgraded")
	case s.At > st.Revision:
		return nil, notCome("kv.scan", t, s.At, st)
	case st.History > 0 && s.lookup == nil:
		s.At = cmp.Or(s.At, st.Revision)
	}
	l, err := k.layout(ctx, t, nil)
	return l, k.named(ctx, t, err)
}

func notCome(op string, t Descriptor, at dc.Revision, st KVStat) error {
	return dc.Errorf(dc.Invalid, op, t.Name, "revision %d does not exist yet: the latest is %d",
		uint64(at), uint64(st.Revision))
}

// runs gives those that may have rows of the scan.
func (s *KVScan) runs(l *kvLayout) []kvRun {
	runs := l.within(s.Start, s.End)
	if l.hashed {
		return runs
	}
	from, to := l.route(s.From), l.route(s.To)
	if after := l.route(s.After); !s.Reverse {
		from = max(from, after)
	} else if after != "" && (to == "" || after < to) {
		to = after
	}
	prefix := l.route(s.Prefix)
	return slices.DeleteFunc(runs, func(r kvRun) bool {
		return r.end != "" && r.end <= max(from, prefix) || to != "" && r.start > to || r.start > prefix && !strings.HasPrefix(r.start, prefix)
	})
}

// A kvFeed is the pages that one group sends.
type kvFeed struct {
	group dc.GroupID
	pages chan *dcpb.KVScanReply // closed when err is set
	err   error
	rows  []*dcpb.KVPair // of the page at hand
}

// scan merges what the groups send, and makes s what is left of it. broken is why it failed once it had begun.
func (k *KV) scan(
	ctx context.Context, t Descriptor, l *kvLayout, cut *kvCut, s *KVScan, fn func(KVPair) error,
) (broken, err error) {
	var senders sync.WaitGroup
	defer senders.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var feeds []*kvFeed
	for _, share := range sharesOf(s.runs(l)) {
		f, asked := &kvFeed{group: share.group, pages: make(chan *dcpb.KVScanReply, 1)}, *s
		feeds = append(feeds, f)
		senders.Go(func() { k.feed(ctx, t, share, asked, f) })
	}
	index := uint64(0)
	for _, f := range feeds {
		page, begun := <-f.pages
		if !begun {
			return nil, f.err
		}
		if index = cmp.Or(index, page.IndexId); index != page.IndexId {
			return nil, dc.Errorf(dc.Busy, "kv.scan", "", "index %s is being replaced; try again", s.Index)
		}
		if f.rows, s.denied = page.Rows, s.denied || page.Denied; len(l.runs) == 1 {
			s.At = cmp.Or(s.At, dc.Revision(page.At))
		}
		cut.saw(f.group, page.Commits)
	}
	if err := cut.check(); err != nil {
		return nil, err
	}
	for {
		f, bound, broken := s.next(feeds)
		if f == nil {
			return broken, nil
		}
		for ; len(f.rows) > 0 && (bound == nil || s.before(f.rows[0], bound)); f.rows = f.rows[1:] {
			p := f.rows[0]
			if s.After = string(p.Key); s.Progress != nil {
				*s.Progress = KVScanProgress{s.At, s.denied}
			}
			row := KVPair{Key: s.After, Value: p.Value, Revision: dc.Revision(p.Revision)}
			if row.Indexed = jsonfield.Value(p.Indexed); p.ExpiresMs != 0 {
				row.Expires = time.UnixMilli(p.ExpiresMs)
			}
			if err := fn(row); err != nil || s.Limit == 1 {
				return nil, callerError(err)
			}
			s.Limit -= min(s.Limit, 1)
		}
	}
}

// callerError keeps an error of a scan's fn from being taken for one of the way.
func callerError(err error) error {
	if err != nil && (wrongEpoch(err) || retriable(err)) {
		return dc.Errorf(dc.Internal, "", "", "%w", err)
	}
	return err
}

func (s *KVScan) before(a, b *dcpb.KVPair) bool { return (s.compare(a, b) < 0) != s.Reverse }

// next waits until each feed has a row or has ended, and finds the one that comes first and the first row of any other.
// It returns no feed if all have ended, or if one has broken off.
func (s *KVScan) next(feeds []*kvFeed) (first *kvFeed, bound *dcpb.KVPair, broken error) {
	for _, f := range feeds {
		for len(f.rows) == 0 {
			page, more := <-f.pages
			if !more {
				break
			}
			f.rows, s.denied = page.Rows, s.denied || page.Denied
		}
		switch {
		case len(f.rows) == 0 && f.err != nil:
			return nil, nil, f.err
		case len(f.rows) == 0:
		case first == nil:
			first = f
		case s.before(f.rows[0], first.rows[0]):
			first, bound = f, first.rows[0]
		case bound == nil || s.before(f.rows[0], bound):
			bound = f.rows[0]
		}
	}
	return first, bound, nil
}

// feed reads a group's share of a scan. Another node is tried only until one has begun to send.
func (k *KV) feed(ctx context.Context, t Descriptor, share kvShare, s KVScan, f *kvFeed) {
	defer close(f.pages)
	var broken error
	err := k.c.Stream(ctx, share.group, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		stream, err := dcpb.NewKVClient(cc).Scan(ctx, &dcpb.KVScanRequest{
			Header: h, Table: t.ID, From: []byte(s.From), To: []byte(s.To), After: []byte(s.After), Prefix: []byte(s.Prefix), Match: s.Match,
			At: uint64(s.At), Limit: s.Limit, KeysOnly: s.KeysOnly, Reverse: s.Reverse, Spans: share.spans, TablePerm: tablePerm(ctx, t),
			Lookup: s.lookup, Expires: s.Expires,
		})
		for begun := false; err == nil; begun = true {
			var page *dcpb.KVScanReply
			if page, err = stream.Recv(); errors.Is(err, io.EOF) {
				return nil
			} else if err != nil && begun {
				broken = err
				return nil
			} else if err == nil {
				select {
				case f.pages <- page:
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
		}
		return err
	})
	f.err = cmp.Or(broken, err)
}
