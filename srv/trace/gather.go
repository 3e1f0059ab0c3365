package trace

import (
	"cmp"
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// maxRounds bounds a gathering. A put in a batch takes four: the operation, the batch, the leader, the replicas.
const maxRounds = 8

// A gathering fetches the spans of operations by following them from node to node, so it asks only nodes that took
// part. It calls as the daemon: whoever starts one has checked that its caller may see those operations.
type gathering struct {
	s      *Service
	spans  spanSet
	asked  map[question]bool
	next   []question
	silent map[dc.NodeID]string // by id, the names of nodes that did not answer; they are not asked again
}

// A question asks a node for a trace or for a log entry.
type question struct {
	node  dc.NodeID
	trace span.ID
	entry entry
}

type entry struct{ group, index uint64 }

func (s *Service) newGathering() *gathering {
	return &gathering{s: s, spans: newSpanSet(), asked: map[question]bool{}, silent: map[dc.NodeID]string{}}
}

func (g *gathering) want(node dc.NodeID, trace span.ID) { g.ask(question{node: node, trace: trace}) }

func (g *gathering) ask(q question) {
	if !g.asked[q] {
		g.asked[q], g.next = true, append(g.next, q)
	}
}

// add takes in a span, and asks for what it points to.
func (g *gathering) add(p *dcpb.TraceSpan) {
	if !g.spans.add(p) {
		return
	}
	switch span.Kind(p.Kind) {
	case span.Batch:
		g.want(dc.NodeID(p.Node), span.IDFromBytes(p.Link))
	case span.Call:
		g.want(dc.NodeID(p.Peer), span.IDFromBytes(p.Trace))
	case span.Commit:
		if p.First != 0 {
			for _, n := range append(g.s.cfg.Replicas(dc.GroupID(p.Group)), dc.NodeID(p.Node)) {
				g.ask(question{node: n, entry: entry{p.Group, p.First}})
			}
		}
	}
}

func (g *gathering) run(ctx context.Context) {
	ctx = dc.WithPrincipal(untraced(ctx), dc.System(g.s.cfg.Node))
	for round := 0; round < maxRounds && len(g.next) > 0; round++ {
		call := g.takeCall()
		if len(call.Nodes) == 0 {
			return
		}
		missing := tree.Each(ctx, g.s.cfg.Fanout, call, func(n tree.Member, reply *dcpb.TraceRecords) {
			for _, p := range attribute(n, reply.Spans) {
				g.add(p)
			}
		})
		g.noteMissing(missing)
	}
}

// takeCall puts all open questions into one request, for all nodes that any of them names.
func (g *gathering) takeCall() tree.Call {
	q := &dcpb.TraceSpansRequest{}
	call := tree.Call{Method: dcpb.Trace_Spans_FullMethodName, Request: q}
	nodes, subjects := map[dc.NodeID]bool{}, map[question]bool{}
	for _, next := range g.next {
		if _, silent := g.silent[next.node]; silent {
			continue
		}
		if !nodes[next.node] {
			nodes[next.node], call.Nodes = true, append(call.Nodes, g.s.member(next.node))
		}
		if next.node = 0; subjects[next] {
			continue
		}
		if subjects[next] = true; next.trace.IsZero() {
			q.Entries = append(q.Entries, &dcpb.TraceEntry{Group: next.entry.group, Index: next.entry.index})
		} else {
			q.Traces = append(q.Traces, next.trace.Bytes())
		}
	}
	g.next = nil
	return call
}

func (g *gathering) noteMissing(missing []tree.Missing) {
	for _, m := range missing {
		g.silent[m.Node.ID] = m.Node.Name
	}
}

// A spanSet finds the children of spans.
type spanSet struct {
	seen     map[spanKey]bool
	children map[spanKey][]*dcpb.TraceSpan // by parent
	log      map[uint64][]*dcpb.TraceSpan  // by group
	byEntry  map[entry][]*dcpb.TraceSpan   // what has been searched in log
}

type spanKey struct {
	trace span.ID
	id    uint64
}

func newSpanSet() spanSet {
	return spanSet{
		seen: map[spanKey]bool{}, children: map[spanKey][]*dcpb.TraceSpan{},
		log: map[uint64][]*dcpb.TraceSpan{}, byEntry: map[entry][]*dcpb.TraceSpan{},
	}
}

// add tells whether p is new. It must not be called after below.
func (s spanSet) add(p *dcpb.TraceSpan) bool {
	trace := span.IDFromBytes(p.Trace)
	if s.seen[spanKey{trace, p.Id}] {
		return false
	}
	s.seen[spanKey{trace, p.Id}] = true
	if parent := (spanKey{trace, p.Parent}); trace.IsZero() {
		s.log[p.Group] = append(s.log[p.Group], p)
	} else {
		s.children[parent] = append(s.children[parent], p)
	}
	return true
}

// top returns the children of an operation's own span.
func (s spanSet) top(op span.ID) []*dcpb.TraceSpan { return s.children[spanKey{op, op.Low}] }

// below returns the children of p. Those of a batch and of a commit are shared with other operations.
func (s spanSet) below(p *dcpb.TraceSpan) []*dcpb.TraceSpan {
	switch span.Kind(p.Kind) {
	case span.Batch:
		return s.children[spanKey{trace: span.IDFromBytes(p.Link)}]
	case span.Commit:
		e := entry{p.Group, p.First}
		found, ok := s.byEntry[e]
		if !ok {
			for _, l := range s.log[e.group] {
				if l.First <= e.index && e.index <= l.Last {
					found = append(found, l)
				}
			}
			s.byEntry[e] = found
		}
		return found
	}
	return s.children[spanKey{span.IDFromBytes(p.Trace), p.Id}]
}

// of returns up to limit spans of an operation. Of many attempts it prefers the longest, and it has the parent of each
// span that it has.
func (s spanSet) of(op span.ID, limit int) (all []*dcpb.TraceSpan) {
	var walk func([]*dcpb.TraceSpan)
	walk = func(spans []*dcpb.TraceSpan) {
		longestFirst := func(a, b *dcpb.TraceSpan) int {
			return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(b.TookNs, a.TookNs))
		}
		for _, p := range slices.SortedFunc(slices.Values(spans), longestFirst) {
			if len(all) < limit {
				all = append(all, p)
				walk(s.below(p))
			}
		}
	}
	walk(s.top(op))
	return all
}

// rank puts the error that the caller got, and the attempt that succeeded, before those that failed.
func rank(p *dcpb.TraceSpan) int {
	if span.Kind(p.Kind) == span.Failure || len(p.Error) == 0 {
		return 0
	}
	return 1
}
