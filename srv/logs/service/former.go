package service

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

// This file finds the lines of former nodes: those that were removed, and those of the cluster from whose backup this
// one was restored (docs/design/log.md#removed-nodes).

const (
	// keysAhead is how far the keys of a node may be from the cluster's time.
	keysAhead = 10 * time.Minute
	// maxFormerNodes bounds the former nodes whose lines one file or query of the log shows.
	maxFormerNodes = 256
)

// A membership differs after any node has joined or left, since ids only grow.
type membership struct {
	count  int
	newest dc.NodeID
}

func (s *Service) membership() membership {
	members := s.members("")
	return membership{len(members), members[len(members)-1].ID}
}

// A formerName is a name under which a former node may have left copies.
type formerName struct {
	name    string
	member  dc.NodeID     // that has the name now, or 0
	removed dc.NodeID     // the last removed node that had it, or 0
	age     time.Duration // of the retention
}

// formerCache has the last key of the former nodes' lines under each name that was looked at, or 0 if there are none.
// None can be added later, so most names need not be listed again.
type formerCache struct {
	mu   sync.Mutex
	last map[formerName]int64 // it is replaced, never changed
}

// formerSpans gives the lines of former nodes that may pass a filter. present are the members' spans.
func (s *Service) formerSpans(ctx context.Context, f logs.Filter, present []span) (spans []span, notes []note) {
	ctx, cancel := context.WithTimeout(ctx, firstTimeout)
	defer cancel()
	names, err := s.formerNames(ctx, f.Node, present)
	s.former.mu.Lock()
	known := s.former.last
	s.former.mu.Unlock()
	if s.isAudit() { // a member that holds a former node's lines adds them later
		known = nil
	}
	floor := max(store.Floor(s.retention(), s.store.Now()), 0)
	if f.Since.Unix() > 0 {
		floor = max(floor, f.Since.Add(-keysAhead).UnixNano())
	}
	wanted, last := selectFormer(names, known, floor)
	if len(wanted) > maxFormerNodes && !s.isAudit() {
		notes = append(notes, note{Text: fmt.Sprintf("the lines of up to %d more removed nodes are left out; "+
			"give a later since, or name the node", len(wanted)-maxFormerNodes)})
		wanted = wanted[:maxFormerNodes]
	}

	found, failures := make([]span, len(wanted)), make([]error, len(wanted))
	inParallel(len(wanted), func(i int) { found[i], failures[i] = s.spanBefore(ctx, wanted[i]) })
	for i, sp := range found {
		if sp.after < sp.upTo {
			spans = append(spans, sp)
		} else {
			sp.upTo = 0
		}
		if failures[i] == nil {
			last[wanted[i]] = sp.upTo
		}
	}
	if f.Node == "" && err == nil {
		s.former.mu.Lock()
		s.former.last = last
		s.former.mu.Unlock()
	}
	if err = cmp.Or(err, cmp.Or(failures...)); err != nil {
		notes = append(notes, note{Text: oneLine("the lines of removed nodes may be missing: " + err.Error())})
	}
	return spans, notes
}

// selectFormer returns the names that may have keys above floor: first those that have not been looked at, and then
// those with the latest lines. last is the part of known that still applies.
func selectFormer(
	names []formerName, known map[formerName]int64, floor int64,
) (wanted []formerName, last map[formerName]int64) {
	last = map[formerName]int64{}
	for _, name := range names {
		key, looked := known[name]
		if looked {
			last[name] = key
		}
		if !looked || key > floor {
			wanted = append(wanted, name)
		}
	}
	lastKey := func(name formerName) int64 { return cmp.Or(last[name], math.MaxInt64) }
	slices.SortStableFunc(wanted, func(a, b formerName) int {
		return cmp.Or(cmp.Compare(lastKey(b), lastKey(a)), cmp.Compare(b.removed, a.removed))
	})
	return wanted, last
}

// formerNames leaves out a member that does not answer, and a single name that is no member's, because all their copies
// are shown anyway.
func (s *Service) formerNames(ctx context.Context, node string, present []span) (former []formerName, _ error) {
	now := s.membership()
	if now.count == int(now.newest) && !s.isAudit() { // no node has left
		return nil, nil
	}
	removed, unknownIDs := map[string]dc.NodeID{}, false
	for id := dc.NodeID(1); id <= now.newest; id++ {
		m, known := s.env.Directory.Member(id)
		if unknownIDs = unknownIDs || !known; m.Removed {
			removed[m.Name] = id
		}
	}
	answering := map[string]dc.NodeID{}
	for _, sp := range present {
		if sp.copies == nil {
			answering[sp.Name] = sp.ID
		}
	}
	names, err := []string{node}, error(nil)
	if node == "" {
		names, err = s.archive.Nodes(ctx)
	}
	for _, name := range names {
		_, taken := s.env.Directory.Named(name)
		reused := answering[name] != 0 && (removed[name] != 0 || unknownIDs)
		if reused || !taken && node == "" {
			former = append(former, formerName{name, answering[name], removed[name], s.retention().Age})
		}
	}
	return former, err
}

// spanBefore gives the copies under a name, up to the first line that its member has itself. With an error, it
// may give a part of them.
func (s *Service) spanBefore(ctx context.Context, f formerName) (span, error) {
	copies, unread := store.Copies(ctx, s.archive, f.name, store.Floor(s.retention(), s.store.Now()))
	sp := span{source{tree.Member{Name: f.name}, copies}, copies.Floor, copies.Last}
	m, ok := s.env.Directory.Member(f.member)
	if f.member == 0 || !ok {
		return sp, unread
	}
	if sp.upTo = min(sp.upTo, s.joined(m.ID).Add(keysAhead).UnixNano()); sp.after >= sp.upTo {
		return sp, unread
	}
	// The member's first line counts even if the reader may not see it.
	req := requestOf(dcpb.LogReadRequest_LINES, logs.Filter{})
	req.MaxBytes = minPageBytes
	page, err := s.ask(dc.WithPrincipal(ctx, dc.System(s.env.Node)), source{Member: m}, req)
	if err != nil {
		return span{}, err
	}
	if first := store.NewDecoder(page.Lines); first.Next() {
		sp.upTo = min(sp.upTo, first.Key-1)
	}
	return sp, unread
}

// joined returns when a node has joined, or the present time if this node's map does not have it yet.
func (s *Service) joined(id dc.NodeID) time.Time {
	nodes := s.env.Map().GetNodes()
	i, found := slices.BinarySearchFunc(nodes, uint64(id), func(n *dcpb.MetaMapNode, id uint64) int {
		return cmp.Compare(n.Id, id)
	})
	if !found {
		return s.env.Now()
	}
	return time.UnixMilli(nodes[i].JoinedMs)
}

// formerJobs lists the jobs that have lines in the copies of former nodes, as far as those can be read in time.
func (s *Service) formerJobs(ctx context.Context, answers []tree.Answer[dcpb.LogReadReply]) []string {
	if !s.mayReadCopies() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, firstTimeout)
	defer cancel()
	var present []span
	for _, a := range answers {
		present = append(present, span{source: source{Member: a.Node}})
	}
	spans, _ := s.formerSpans(ctx, logs.Filter{}, present)
	jobs := make([][]string, len(spans))
	inParallel(len(spans), func(i int) {
		reply, _ := s.ask(ctx, spans[i].source, spans[i].request(requestOf(dcpb.LogReadRequest_JOBS, logs.Filter{})))
		jobs[i] = reply.GetJobs()
	})
	return slices.Concat(jobs...)
}
