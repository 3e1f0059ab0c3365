package trace

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// maxDepth is how deep the spans of a [Trace] are nested. Programs choose the parents of theirs.
const maxDepth = 64

// Trace implements [Reader].
func (s *Service) Trace(ctx context.Context, text string) (*Trace, error) {
	id, ok := span.ParseID(text)
	if !ok {
		return nil, dc.Errorf(dc.Invalid, "trace", "", "%.64q is no trace id: expected 32 hexadecimal digits", text)
	}
	return s.assemble(ctx, id, nil, s.newGathering())
}

// TaskTrace implements [Reader].
func (s *Service) TaskTrace(ctx context.Context, job string, task uint32) (*Trace, error) {
	g := s.newGathering()
	answers, err := s.find(ctx, &dcpb.TraceFindRequest{Job: []byte(job), Task: task}, g)
	if err != nil {
		return nil, err
	}
	var last *dcpb.TraceTask
	for _, a := range answers {
		for _, t := range a.Reply.Tasks {
			if last == nil || t.Start > last.Start {
				last = t
			}
		}
	}
	if last == nil {
		return nil, g.notFound(fmt.Sprintf("of task %d of job %.64q", task, job))
	}
	return s.assemble(ctx, span.IDFromBytes(last.Trace), last, g)
}

// find asks, as the caller, all nodes that g does not know to be silent.
func (s *Service) find(
	ctx context.Context, q *dcpb.TraceFindRequest, g *gathering,
) ([]tree.Answer[dcpb.TraceRecords], error) {
	if _, err := s.reader(ctx, findFiles(q)...); err != nil {
		return nil, err
	}
	var nodes []tree.Member
	for _, n := range s.cfg.Directory.Members() {
		if _, silent := g.silent[n.ID]; !silent || n.ID == s.cfg.Node {
			nodes = append(nodes, n)
		}
	}
	call := tree.Call{Method: dcpb.Trace_Find_FullMethodName, Request: q, Nodes: nodes}
	answers, missing := tree.Gather[dcpb.TraceRecords](untraced(ctx), s.cfg.Fanout, call)
	g.noteMissing(missing)
	return answers, nil
}

func (g *gathering) silentNames() []string { return slices.Sorted(maps.Values(g.silent)) }

func (g *gathering) notFound(which string) error {
	why := "it is another user's, or newer records have replaced it"
	if len(g.silent) > 0 {
		why += ", or it is on a node that did not answer: " + nameList(g.silentNames())
	}
	return dc.Errorf(dc.NotFound, "trace", "", "there is no trace %s: %s", which, why)
}

// An item is a span that has not got its place in a trace yet.
type item struct {
	Span
	id, parent uint64
	op         span.ID // if it is an operation's own span
}

// assemble builds a trace. If only is not nil, it leaves out the other tasks in it and their operations.
func (s *Service) assemble(ctx context.Context, id span.ID, only *dcpb.TraceTask, g *gathering) (*Trace, error) {
	answers, err := s.find(ctx, &dcpb.TraceFindRequest{Trace: id.Bytes(), Job: only.GetJob(), Task: only.GetTask()}, g)
	if err != nil {
		return nil, err
	}
	b := builder{s: s, spans: g.spans}
	var items, sent []item
	for _, a := range answers {
		tasks, ops := a.Reply.Tasks, a.Reply.Ops
		if only != nil && (len(tasks) == 0 || tasks[0].Id != only.Id) {
			tasks, ops = nil, nil
		}
		var made uint64
		for _, t := range tasks {
			items, made = append(items, taskItem(t, a.Node.Name)), made+t.Ops
		}
		b.omitted += max(0, int(made)-len(ops))
		for _, op := range ops {
			items = append(items, opItem(op, a.Node.Name))
			g.want(a.Node.ID, span.IDFromBytes(op.Id))
		}
		for _, p := range attribute(a.Node, a.Reply.Spans) {
			if p.Kind == 0 {
				sent = append(sent, receivedItem(p, a.Node.Name))
			} else {
				g.add(p)
			}
		}
	}
	if len(items)+len(sent) == 0 {
		return nil, g.notFound(id.String())
	}
	if slices.ContainsFunc(items, func(it item) bool { return it.op == id }) {
		sent = nil // no program has a part in an operation, and its id can be guessed
	}
	g.run(ctx)
	b.addItems(append(items, sent...))
	return &Trace{ID: id.String(), Spans: b.out, Omitted: b.omitted, Silent: g.silentNames()}, nil
}

func taskItem(t *dcpb.TraceTask, node string) item {
	detail := fmt.Sprintf("%s/%d, attempt %d, %d operations", t.Job, t.Task, t.Attempt, t.Ops)
	if !t.Ended {
		detail += ", running"
	}
	return item{id: t.Id, parent: t.Parent, Span: Span{
		Node: node, Name: "task", Detail: detail, Start: time.Unix(0, t.Start).UTC(), Took: time.Duration(t.TookNs),
	}}
}

func opItem(w *dcpb.TraceOp, node string) item {
	op, id := decodeOp(w, node), span.IDFromBytes(w.Id)
	it := item{id: id.Low, parent: w.TaskSpan, op: id, Span: Span{
		Node: node, Name: "mount", Detail: op.Op + " " + op.Path, Start: op.Time, Took: op.Took, Op: op.ID,
	}}
	if op.To != "" {
		it.Detail += " to " + op.To
	}
	if op.Bytes > 0 {
		it.Detail += fmt.Sprintf(", %d bytes", op.Bytes)
	}
	it.Detail += ", by " + string(op.appendWho(nil))
	if op.Result != resultOK {
		it.Error = op.Result
	}
	return it
}

func receivedItem(p *dcpb.TraceSpan, node string) item {
	return item{id: p.Id, parent: p.Parent, Span: Span{
		Node: node, Name: string(p.Name), Detail: string(p.Text), Error: string(p.Error),
		Start: time.Unix(0, p.Start).UTC(), Took: time.Duration(p.TookNs),
	}}
}

// A builder lists spans in the order of a [Trace].
type builder struct {
	s       *Service
	spans   spanSet
	out     []Span
	omitted int
	placed  map[uint64]bool
}

// addItems arranges items by their parents. Of several with one id the first counts.
func (b *builder) addItems(all []item) {
	known, children := map[uint64]bool{}, map[uint64][]item{}
	var items []item
	for _, it := range all {
		if !known[it.id] {
			known[it.id], items = true, append(items, it)
		}
	}
	slices.SortStableFunc(items, func(a, b item) int { return a.Start.Compare(b.Start) })
	for _, it := range items {
		children[it.parent] = append(children[it.parent], it)
	}
	b.placed = map[uint64]bool{}
	for _, it := range items {
		if !known[it.parent] {
			b.addItem(it, 0, 0, children)
		}
	}
	for _, it := range items { // those whose parents form a cycle, or that are too deep
		b.addItem(it, 0, 0, children)
	}
}

func (b *builder) addItem(it item, parent uint64, depth int, children map[uint64][]item) {
	if b.placed[it.id] || depth > maxDepth {
		return
	}
	b.placed[it.id] = true
	b.add(it.Span, it.id, parent, depth)
	if !it.op.IsZero() {
		b.addSteps(it.op, b.spans.top(it.op), nil, it.id, depth+1)
	}
	for _, child := range children[it.id] {
		b.addItem(child, it.id, depth+1, children)
	}
}

func (b *builder) add(s Span, id, parent uint64, depth int) {
	if len(b.out) >= MaxTraceSpans {
		b.omitted++
		return
	}
	s.ID, s.Depth = spanID(id), depth
	if parent != 0 {
		s.Parent = spanID(parent)
	}
	b.out = append(b.out, s)
}

func spanID(id uint64) string { return fmt.Sprintf("%016x", id) }

// addSteps lists steps of an operation and their descendants. above is their parent, or nil for the operation itself.
func (b *builder) addSteps(op span.ID, steps []*dcpb.TraceSpan, above *dcpb.TraceSpan, parent uint64, depth int) {
	if depth > 2*maxDepth {
		return
	}
	byTime := func(a, b *dcpb.TraceSpan) int { return cmp.Compare(a.Start, b.Start) }
	for _, p := range slices.SortedFunc(slices.Values(steps), byTime) {
		id := op.Derive(p.Id^parent).Low | 1 // a shared span appears once for each operation
		below := b.spans.below(p)
		s := Span{
			Node: b.s.member(dc.NodeID(p.Node)).Name, Error: string(p.Error),
			Start: time.Unix(0, p.Start).UTC(), Took: time.Duration(p.TookNs),
		}
		s.Name, s.Detail = b.describeStep(p, above, below)
		b.add(s, id, parent, depth)
		b.addSteps(op, below, p, id, depth+1)
	}
}

// describeStep says nothing about the other operations that share a step, not even their number.
func (b *builder) describeStep(p, above *dcpb.TraceSpan, below []*dcpb.TraceSpan) (name, detail string) {
	group, role := dc.GroupID(p.Group).String(), ""
	if p.Node != above.GetNode() {
		role = "follower "
	}
	switch span.Kind(p.Kind) {
	case span.Request:
		return "request", ""
	case span.Failure:
		return "error", ""
	case span.Batch:
		return "batch", span.IDFromBytes(p.Link).String()[:8] + ", shared with other operations"
	case span.Call:
		if detail = "to " + b.s.member(dc.NodeID(p.Peer)).Name; p.Group != 0 {
			detail += ", group " + group
		}
		return "client", detail
	case span.Serve:
		method := strings.ReplaceAll(strings.TrimPrefix(string(p.Text), "/dc.v1."), "/", ".")
		if slices.ContainsFunc(below, showsLeadership) {
			return "leader", method
		}
		return "server", method
	case span.Commit:
		if p.First == 0 {
			return "commit", "group " + group
		}
		return "commit", fmt.Sprintf("group %s, entry %d", group, p.First)
	case span.Confirm:
		return "read barrier", "group " + group
	case span.Sync:
		return role + "log sync", ""
	case span.Apply:
		return role + "apply", ""
	}
	return fmt.Sprintf("step %d", p.Kind), string(p.Text)
}

func showsLeadership(p *dcpb.TraceSpan) bool {
	kind := span.Kind(p.Kind)
	return kind == span.Commit || kind == span.Confirm && string(p.Error) != dc.NotLeader.String()
}
