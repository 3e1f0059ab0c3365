package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// There is no directory of ranges: each group knows which it serves, and a table's home knows which groups to ask. The client keeps what it heard
// last and uses it until a group answers dc.WrongEpoch. That answer is a command's recorded one, so a request stays with one group under one id until
// it has either happened there or never will; only then is it sent elsewhere, under a new id.

const (
	// maxKVRoutes bounds the tables whose layout is kept; at the bound all are forgotten.
	maxKVRoutes = 4096
	// askPatience is how long the repair of a layout waits for one group: a group without a leader must not hold up rows of the others.
	askPatience = time.Second
)

// kvRoutes is what is known of one table.
type kvRoutes struct {
	layout atomic.Pointer[kvLayout]
	asking chan struct{} // held while the layout is repaired

	commits atomic.Pointer[commitCounts] // the latest that reads have seen; the map is not changed
}

// A kvLayout says in which groups the rows of a table were last heard of. It is not changed.
type kvLayout struct {
	hashed  bool
	modern  bool // all nodes run 0.7 or later
	pairs   bool // and 0.9 or later
	members []dc.GroupID
	runs    []kvRun // in order, without gaps
}

// A kvRun is ranges beside each other in one group.
type kvRun struct {
	start, end string // routes; "" is no bound
	group      dc.GroupID
}

func (l *kvLayout) route(key string) string { return string(dc.Route([]byte(key), l.hashed)) }

// runAt finds the run that a route is in.
func (l *kvLayout) runAt(route string) int {
	return sort.Search(len(l.runs), func(i int) bool { return l.runs[i].start > route }) - 1
}

func (l *kvLayout) groupOf(key string) dc.GroupID {
	if len(l.runs) == 1 {
		return l.runs[0].group
	}
	return l.runs[l.runAt(l.route(key))].group
}

// within gives the runs from one route on and before another, cut to that.
func (l *kvLayout) within(start, end string) (runs []kvRun) {
	for _, r := range l.runs[l.runAt(start):] {
		if r.start = max(r.start, start); end != "" && (r.end == "" || r.end > end) {
			r.end = end
		}
		if r.end != "" && r.start >= r.end {
			break
		}
		runs = append(runs, r)
	}
	return runs
}

// A kvShare is what one group is asked about.
type kvShare struct {
	group dc.GroupID
	spans []*dcpb.KVSpan // none: the whole table
}

func sharesOf(runs []kvRun) (shares []kvShare) {
	for _, r := range runs {
		i := slices.IndexFunc(shares, func(s kvShare) bool { return s.group == r.group })
		if i < 0 {
			i, shares = len(shares), append(shares, kvShare{group: r.group})
		}
		if r.start != "" || r.end != "" {
			shares[i].spans = append(shares[i].spans, &dcpb.KVSpan{Start: []byte(r.start), End: []byte(r.end)})
		}
	}
	return shares
}

// with gives the layout after what groups have said; the newer epoch counts where two claim a route. What nobody claims stays as it was.
func (l kvLayout) with(home dc.GroupID, said map[dc.GroupID]*dcpb.KVStatReply) *kvLayout {
	if r := said[home]; r != nil {
		l.hashed, l.modern, l.pairs, l.members = r.Hashed, r.Settings != nil, r.Pairs, membersOf(r)
	}
	claims := claimsOf(home, said)
	slices.SortFunc(claims, func(a, b *dcpb.KVRangeInfo) int { return cmp.Compare(a.Epoch, b.Epoch) })
	for _, g := range claims {
		claim := kvRun{string(g.Start), string(g.End), dc.GroupID(g.Group)}
		if in := l.within(claim.start, claim.end); len(in) == 1 && in[0].group == claim.group {
			continue
		}
		var runs []kvRun
		if claim.start != "" {
			runs = l.within("", claim.start)
		}
		if runs = append(runs, claim); claim.end != "" {
			runs = append(runs, l.within(claim.end, "")...)
		}
		l.runs = runs[:1]
		for _, r := range runs[1:] {
			if last := &l.runs[len(l.runs)-1]; last.group == r.group {
				last.end = r.end
			} else {
				l.runs = append(l.runs, r)
			}
		}
	}
	return &l
}

func membersOf(home *dcpb.KVStatReply) []dc.GroupID {
	return dc.ConvertIDs[dc.GroupID](home.Members)
}

// claimsOf lists the ranges that groups serve, by their starts.
func claimsOf(home dc.GroupID, said map[dc.GroupID]*dcpb.KVStatReply) (all []*dcpb.KVRangeInfo) {
	if r := said[home]; r != nil && len(r.Ranges) == 0 && len(r.Members) == 0 { // hidden from this caller
		r.Ranges = []*dcpb.KVRangeInfo{{Id: 1, Epoch: 1, Rows: r.Rows, Bytes: r.Bytes}}
	}
	for group, r := range said {
		for _, g := range r.Ranges {
			g.Group, all = uint64(group), append(all, g)
		}
	}
	slices.SortFunc(all, func(a, b *dcpb.KVRangeInfo) int { return cmp.Compare(string(a.Start), string(b.Start)) })
	return all
}

func (k *KV) routesOf(t Descriptor) *kvRoutes {
	k.mu.Lock()
	defer k.mu.Unlock()
	r := k.routes[t.ID]
	if r == nil {
		if len(k.routes) == maxKVRoutes {
			clear(k.routes)
		}
		r = &kvRoutes{asking: make(chan struct{}, 1)}
		k.routes[t.ID] = r
	}
	return r
}

// hear takes over what groups have said.
func (r *kvRoutes) hear(home dc.GroupID, said map[dc.GroupID]*dcpb.KVStatReply) *kvLayout {
	l := cmp.Or(r.layout.Load(), &kvLayout{runs: []kvRun{{group: home}}}).with(home, said)
	r.layout.Store(l)
	return l
}

// layout gives a table's. If that is still the one that has proved wrong, or there is none, it asks; many who find that out at once ask once.
func (k *KV) layout(ctx context.Context, t Descriptor, wrong *kvLayout) (*kvLayout, error) {
	r := k.routesOf(t)
	if l := r.layout.Load(); l != nil && l != wrong {
		return l, nil
	}
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	select {
	case r.asking <- struct{}{}:
		defer func() { <-r.asking }()
	case <-ctx.Done():
		return nil, k.c.gaveUp(ctx, t.Group, false, nil, ctx.Err())
	}
	known := r.layout.Load()
	if known != nil && known != wrong {
		return known, nil
	}
	said := map[dc.GroupID]*dcpb.KVStatReply{}
	brief, stop := context.WithTimeout(ctx, askPatience)
	defer stop()
	if known == nil {
		brief = ctx
	}
	var members []dc.GroupID
	if err := k.ask(brief, t, []dc.GroupID{t.Group}, false, said); err == nil {
		members = membersOf(said[t.Group])
	} else if known == nil || dc.KindOf(err) != dc.Unavailable {
		return nil, err
	} else {
		members = known.members
	}
	brief, stop = context.WithTimeout(ctx, askPatience)
	defer stop()
	_ = k.ask(brief, t, members, false, said) // what they have said will do
	return r.hear(t.Group, said), nil
}

// ask adds to said what groups have of a table; if settled, after the transactions that are prepared there.
func (k *KV) ask(
	ctx context.Context, t Descriptor, groups []dc.GroupID, settled bool, said map[dc.GroupID]*dcpb.KVStatReply,
) error {
	replies, err := askAll(groups, func(g dc.GroupID) (*dcpb.KVStatReply, error) {
		return kvCall(ctx, k.c.Query, g, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVStatReply, error) {
			return c.Stat(ctx, &dcpb.KVStatRequest{Header: h, Table: t.ID, Member: g != t.Group, Settled: settled})
		})
	})
	for i, r := range replies {
		if r != nil {
			said[groups[i]] = r
		}
	}
	return err
}

// askAll asks about each of some things at once. Of the errors it prefers one that leaves an outcome unknown, and then one that no repair of the layout cures.
func askAll[Q, A any](all []Q, ask func(Q) (A, error)) ([]A, error) {
	answers, errs := make([]A, len(all)), make([]error, len(all))
	var wg sync.WaitGroup
	for i, q := range all {
		if i == len(all)-1 {
			answers[i], errs[i] = ask(q)
		} else {
			wg.Go(func() { answers[i], errs[i] = ask(q) })
		}
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil && (dc.KindOf(err) == dc.Unavailable || dc.KindOf(err) == dc.Interrupted) {
			return answers, err
		}
	}
	return answers, cmp.Or(cmp.Or(slices.DeleteFunc(slices.Clone(errs), wrongEpoch)...), cmp.Or(errs...))
}

func wrongEpoch(err error) bool { return err != nil && dc.KindOf(err) == dc.WrongEpoch }

// kvCall makes one call to a group by route, which is Client.Query or Client.Mutate.
func kvCall[R any](ctx context.Context, route func(context.Context, dc.GroupID, Call) error, g dc.GroupID, call func(context.Context, dcpb.KVClient, *dcpb.Header) (R, error)) (out R, err error) {
	err = route(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		out, err = call(ctx, dcpb.NewKVClient(cc), h)
		return err
	})
	return out, err
}

// A detour is a request's waiting for a range that is on its way.
type detour struct {
	since   time.Time
	backoff retry.Backoff
}

// again returns when a request that was refused is to be tried again: the first time at once. Its error says why not.
func (d *detour) again(ctx context.Context, refusal error) error {
	if d.since.IsZero() {
		d.since = time.Now()
		d.backoff = retry.Backoff{First: 2 * time.Millisecond, Max: maxBackoff, Factor: 1.5, Jitter: retry.Around}
		return nil
	}
	d.backoff.Wait(ctx)
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return dc.Errorf(dc.Interrupted, "", "", "interrupted; nothing was changed")
	} else if err != nil || time.Since(d.since) > dc.OpTimeout {
		return dc.Errorf(dc.Unavailable, "kv.route", "",
			"no group took the request in time (does every group have a majority? see dcctl status); nothing was "+
				"changed: %w", refusal)
	}
	return nil
}

// routed runs try with a table's layout, and again with a better one while it answers dc.WrongEpoch.
func (k *KV) routed(ctx context.Context, t Descriptor, try func(*kvLayout) error) error {
	var d detour
	l, err := k.layout(ctx, t, nil)
	for err == nil {
		if err = try(l); !wrongEpoch(err) {
			break
		}
		if err = d.again(ctx, err); err == nil {
			l, err = k.layout(ctx, t, l)
		}
	}
	return k.named(ctx, t, err)
}

// atKey makes one call to the group that has a key.
func atKey[R any](ctx context.Context, k *KV, route func(context.Context, dc.GroupID, Call) error, t Descriptor, key string, call func(context.Context, dcpb.KVClient, *dcpb.Header) (R, error)) (out R, err error) {
	err = k.routed(ctx, t, func(l *kvLayout) (err error) {
		out, err = kvCall(ctx, route, l.groupOf(key), call)
		return err
	})
	return out, err
}

// atHome makes one change at a table's home.
func (k *KV) atHome(ctx context.Context, t Descriptor, call kvChange) error {
	_, err := kvCall(ctx, k.c.Mutate, t.Group, call)
	return k.named(ctx, t, err)
}

type kvChange = func(context.Context, dcpb.KVClient, *dcpb.Header) (*dcpb.KVChangeReply, error)

// census gives what a table's home and the groups with its ranges have of it, at moments at which those made the whole table, each route once.
func (k *KV) census(
	ctx context.Context, t Descriptor, settled bool,
) (said map[dc.GroupID]*dcpb.KVStatReply, ranges []*dcpb.KVRangeInfo, err error) {
	var l *kvLayout
	for d := (detour{}); err == nil; err = d.again(ctx, errors.New("a range is moving, or its group does not answer")) {
		if l, err = k.layout(ctx, t, l); err != nil {
			break
		}
		groups := []dc.GroupID{t.Group}
		for _, s := range sharesOf(l.runs) {
			if s.group != t.Group {
				groups = append(groups, s.group)
			}
		}
		said = map[dc.GroupID]*dcpb.KVStatReply{}
		if err = k.ask(ctx, t, groups, settled, said); err != nil {
			break
		}
		if ranges = claimsOf(t.Group, said); tiles(ranges) {
			k.routesOf(t).hear(t.Group, said)
			return said, ranges, nil
		}
	}
	return nil, nil, err
}

func tiles(ranges []*dcpb.KVRangeInfo) bool {
	end := ""
	for i, g := range ranges {
		if string(g.Start) != end || i > 0 && end == "" {
			return false
		}
		end = string(g.End)
	}
	return len(ranges) > 0 && end == ""
}
