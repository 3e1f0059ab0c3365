package trace

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/rpc"
)

const (
	// MaxTaskOps is how many operations of a trace a node shows: the slowest that it still has.
	MaxTaskOps = 200
	// MaxTraceSpans bounds the spans of one [Trace].
	MaxTraceSpans = 10000
)

// server answers for one node's records. This is where permissions are checked.
type server struct {
	dcpb.UnimplementedTraceServer
	s *Service
}

func (v server) Live(q *dcpb.TraceLiveRequest, stream grpc.ServerStreamingServer[dcpb.TraceLiveReply]) error {
	p := rpc.Principal(q.Header)
	if _, err := v.s.cfg.Access.Admit(p, liveFile); err != nil {
		return err
	}
	w, err := v.s.watch(p, decodeFilter(q.Filter), nil)
	if err != nil {
		return err
	}
	defer w.close()
	send := func(lines []byte) error { return stream.Send(&dcpb.TraceLiveReply{Lines: lines}) }
	if err := send(nil); err != nil {
		return err
	}
	return w.run(stream.Context(), nil, send)
}

func (v server) Slow(_ context.Context, q *dcpb.TraceSlowRequest) (*dcpb.TraceRecords, error) {
	viewer, err := v.s.cfg.Access.Admit(rpc.Principal(q.Header), slowFiles...)
	if err != nil {
		return nil, err
	}
	f, c, reply := decodeFilter(q.Filter), v.s.clock(), &dcpb.TraceRecords{}
	listed := map[bool]uint32{} // by Op.Slow
	for _, k := range slices.Backward(v.s.kept.all()) {
		if sees(viewer, &k.op) && f.Matches(&k.op) && listed[k.op.Slow] < q.Limit {
			listed[k.op.Slow]++
			reply.Ops = append(reply.Ops, v.s.encodeOp(&k.op, c))
		}
	}
	return reply, nil
}

// Find returns the records of a trace. With a job it leaves out all tasks but this node's latest attempt of that one,
// since a spec can put all its tasks into one trace.
func (v server) Find(_ context.Context, q *dcpb.TraceFindRequest) (*dcpb.TraceRecords, error) {
	viewer, err := v.s.cfg.Access.Admit(rpc.Principal(q.Header), findFiles(q)...)
	if err != nil {
		return nil, err
	}
	id, c, reply := span.IDFromBytes(q.Trace), v.s.clock(), &dcpb.TraceRecords{}
	tasks := v.s.cfg.Spans.Tasks(func(t *span.Task) bool {
		return viewer.Sees(t.UID, t.Job) &&
			(len(q.Job) == 0 && t.Trace == id || t.Job == string(q.Job) && t.Number == q.Task)
	})
	if len(q.Job) > 0 && len(tasks) > 0 {
		tasks = []*span.Task{slices.MaxFunc(tasks, func(a, b *span.Task) int { return cmp.Compare(a.Start, b.Start) })}
	}
	for _, t := range tasks {
		reply.Tasks = append(reply.Tasks, v.s.encodeTask(t, c))
	}
	if id.IsZero() {
		return reply, nil
	}
	belongs := func(op *span.Op) bool {
		if len(q.Job) > 0 {
			return sees(viewer, op) && slices.Contains(tasks, op.Task)
		}
		return sees(viewer, op) && (op.ID == id || op.Task != nil && op.Task.Trace == id)
	}
	ops, kept := v.s.cfg.Spans.Ops(belongs), map[span.ID]*keptOp{}
	for _, k := range v.s.kept.all() {
		if belongs(&k.op) {
			kept[k.op.ID] = k
		}
	}
	for _, k := range kept {
		ops = append(ops, k.op)
	}
	for _, t := range tasks {
		ops = append(ops, slices.DeleteFunc(t.Slowest(), func(op span.Op) bool { return !belongs(&op) })...)
	}
	listed := map[span.ID]bool{}
	ops = slices.DeleteFunc(ops, func(op span.Op) bool {
		again := listed[op.ID]
		listed[op.ID] = true
		return again
	})
	slices.SortFunc(ops, func(a, b span.Op) int { return cmp.Compare(b.Took, a.Took) })
	for _, op := range ops[:min(len(ops), MaxTaskOps)] {
		reply.Ops = append(reply.Ops, v.s.encodeOp(&op, c))
		reply.Spans = append(reply.Spans, kept[op.ID].collected()...)
	}
	reply.Spans = append(reply.Spans, v.s.received.find(id, func(owner uint32) bool {
		return viewer.Sees(owner, "") || owner == v.s.cfg.Anonymous
	})...)
	return reply, nil
}

func (v server) Spans(ctx context.Context, q *dcpb.TraceSpansRequest) (*dcpb.TraceRecords, error) {
	p := rpc.Principal(q.Header)
	if err := v.s.cfg.Access.Authorize(p, dc.VerbAdmin, "trace"); err != nil {
		return nil, err
	}
	var found []span.Span
	if len(q.Traces) > 0 {
		traces := make(map[span.ID]bool, len(q.Traces))
		for _, id := range q.Traces {
			traces[span.IDFromBytes(id)] = true
		}
		found = v.s.cfg.Spans.Spans(func(s *span.Span) bool { return traces[s.Trace] })
	}
	if len(q.Entries) > 0 {
		indexes := map[dc.GroupID][]dc.Index{}
		for _, e := range q.Entries {
			indexes[dc.GroupID(e.Group)] = append(indexes[dc.GroupID(e.Group)], dc.Index(e.Index))
		}
		for _, list := range indexes {
			slices.Sort(list)
		}
		found = append(found, v.s.cfg.Spans.LogSpans(func(s *span.Span) bool {
			list := indexes[s.Group]
			i, _ := slices.BinarySearch(list, s.First)
			return i < len(list) && list[i] <= s.Last
		})...)
	}
	c, reply := v.s.clock(), &dcpb.TraceRecords{}
	foreign := guard.FromWorker(ctx)
	for i := range found {
		reply.Spans = append(reply.Spans, v.s.encodeSpan(&found[i], c))
		if foreign {
			withhold(reply.Spans[i])
		}
	}
	return reply, nil
}
