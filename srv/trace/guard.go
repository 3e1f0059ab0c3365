package trace

import (
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/tree"
)

const liveFile = "trace/live"

var slowFiles = []string{"trace/slow", "trace/slow.json", "trace/.dc/slow"}

// findFiles returns the files that a request may be made for.
func findFiles(q *dcpb.TraceFindRequest) []string {
	if len(q.Job) > 0 {
		return []string{"trace/job/" + string(q.Job)}
	}
	return []string{"trace/id/" + span.IDFromBytes(q.Trace).String()}
}

func sees(v tree.Viewer, op *span.Op) bool {
	if op.Task == nil {
		return v.Sees(op.UID, "")
	}
	return v.Sees(op.UID, op.Task.Job)
}

// attribute keeps a worker from adding steps of other nodes to a trace.
func attribute(from tree.Member, spans []*dcpb.TraceSpan) []*dcpb.TraceSpan {
	if !from.Worker {
		return spans
	}
	return slices.DeleteFunc(slices.Clone(spans), func(p *dcpb.TraceSpan) bool { return dc.NodeID(p.Node) != from.ID })
}

// Guard returns the rows of the service. Its handlers judge their callers themselves.
func (s *Service) Guard() guard.Table {
	return guard.Table{
		dcpb.Trace_Live_FullMethodName:  {Class: guard.User},
		dcpb.Trace_Slow_FullMethodName:  {Class: guard.User},
		dcpb.Trace_Find_FullMethodName:  {Class: guard.User},
		dcpb.Trace_Spans_FullMethodName: {Class: guard.Busy},
	}
}

// withhold leaves of a span what any daemon may know: its kind, its method and its times. A span does not record whose
// operation it belongs to, and the texts of errors name files.
func withhold(p *dcpb.TraceSpan) {
	if len(p.Error) > 0 {
		p.Error = []byte("failed")
	}
	if span.Kind(p.Kind) != span.Serve {
		p.Text = nil
	}
}
