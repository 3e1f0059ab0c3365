package metrics

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/metrics/history"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

const (
	// alertsTimeout is how long a node observes before it answers with the alerts of its last observation.
	alertsTimeout = time.Second
	// batchBytes is about the size of a message of samples.
	batchBytes = 256 << 10
)

// server answers other nodes, and this one, about this node.
type server struct {
	dcpb.UnimplementedMetricsServer
	s *Service
}

func (v *server) admit(h *dcpb.Header, files ...string) (tree.Viewer, error) {
	return v.s.env.Access().Admit(rpc.Principal(h), files...)
}

func (v *server) Current(ctx context.Context, req *dcpb.MetricsCurrentRequest) (*dcpb.MetricsCurrentReply, error) {
	name := v.s.env.Name
	if req.Part == dcpb.MetricsCurrentRequest_JOB {
		name = req.Job
	}
	viewer, err := v.admit(req.Header, fileOf(req.Part, name))
	if err != nil {
		return nil, err
	}
	return v.s.ownCurrent(ctx, req, viewer)
}

func (v *server) Alerts(ctx context.Context, req *dcpb.MetricsAlertsRequest) (*dcpb.MetricsAlertsReply, error) {
	viewer, err := v.admit(req.Header, alertsFiles...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, alertsTimeout)
	defer cancel()
	// The evaluator asks all the time. While all is well, the sampler's observations do for it.
	last := v.s.observed.Load()
	if !req.BuiltInOnly || req.Fresh || len(last.alerts) > 0 || time.Since(last.at) > v.s.cfg.Interval {
		_, _ = v.s.observe(ctx)
		last = v.s.observed.Load()
	}
	hidden := func(a *dcpb.MetricsAlert) bool { return !showsAlert(viewer, a.Name, a.Subject) }
	reply := &dcpb.MetricsAlertsReply{Alerts: slices.DeleteFunc(hideCauses(viewer, v.s.alertsOf(last)), hidden)}
	if req.BuiltInOnly {
		reply.Pending = slices.DeleteFunc(hideCauses(viewer, last.pending), hidden)
	}
	if v.s.evaluates() && !req.BuiltInOnly {
		reply.Rules = v.s.alerting.Firing(func(owner uint32) bool { return seesResults(viewer, owner) })
	}
	return reply, nil
}

func (v *server) Select(req *dcpb.MetricsSelectRequest, out grpc.ServerStreamingServer[dcpb.MetricsSelectReply]) error {
	viewer, err := v.admit(req.Header, queryFile)
	if err != nil {
		return err
	}
	sel, err := selectionOf(req)
	if err != nil {
		return err
	}
	if err := out.Send(&dcpb.MetricsSelectReply{}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(out.Context(), SelectTimeout)
	defer cancel()
	select {
	case <-v.s.opened:
	case <-ctx.Done():
		return ctx.Err()
	}
	release, err := acquire(ctx, v.s.selects)
	if err != nil {
		return err
	}
	defer release()
	selected, damaged, err := v.s.selectOwn(ctx, sel, viewer)
	if err != nil {
		return err
	}
	reply, size := &dcpb.MetricsSelectReply{}, 0
	for _, b := range damaged {
		reply.Warnings = append(reply.Warnings, fmt.Sprintf("%s has lost the damaged block %s", v.s.env.Name, b.Name()))
	}
	for _, series := range selected {
		reply.Series = append(reply.Series, &dcpb.MetricsSeries{Labels: series.Labels.Map(), Chunks: series.Chunks})
		size += int(series.Labels.ByteSize())
		for _, c := range series.Chunks {
			size += len(c)
		}
		if size >= batchBytes {
			if err := out.Send(reply); err != nil {
				return err
			}
			reply, size = &dcpb.MetricsSelectReply{}, 0
		}
	}
	return out.Send(reply)
}

// selectOwn returns the series of this node's stores that a reader may see, and the blocks that were found damaged.
func (s *Service) selectOwn(
	ctx context.Context, sel history.Selection, viewer tree.Viewer,
) (selected []*history.Series, damaged []history.Block, err error) {
	set := history.NewSet(MaxSelectBytes)
	if damaged, err = s.store.Select(ctx, sel, set); err != nil {
		return nil, nil, err
	}
	if selected = set.Series(); !viewer.Free() {
		selected = slices.DeleteFunc(selected, func(series *history.Series) bool {
			return !showsSeries(viewer, s.env.Name, series.Labels.Get)
		})
	}
	if !s.evaluates() || !mayBeRecorded(sel) {
		return selected, damaged, nil
	}
	set = history.NewSet(MaxSelectBytes - set.Bytes())
	more, err := s.recorded.store.Select(ctx, storedSelection(sel), set)
	return append(selected, visibleRecorded(viewer, set)...), append(damaged, more...), err
}

func selectRequest(sel history.Selection) *dcpb.MetricsSelectRequest {
	req := &dcpb.MetricsSelectRequest{MinMs: sel.Min, MaxMs: sel.Max, LabelsOnly: sel.LabelsOnly}
	for _, m := range sel.Matchers {
		req.Matchers = append(req.Matchers,
			&dcpb.MetricsMatcher{Type: uint32(m.Type), Name: []byte(m.Name), Value: []byte(m.Value)})
	}
	return req
}

func selectionOf(req *dcpb.MetricsSelectRequest) (history.Selection, error) {
	sel := history.Selection{Min: req.MinMs, Max: req.MaxMs, LabelsOnly: req.LabelsOnly}
	var regexps patterns
	for _, m := range req.Matchers {
		if m.Type > uint32(labels.MatchNotRegexp) {
			return sel, dc.Errorf(dc.Invalid, "select", "", "%d is no type of matcher", m.Type)
		}
		if t := labels.MatchType(m.Type); t == labels.MatchRegexp || t == labels.MatchNotRegexp {
			if err := regexps.add(string(m.Value)); err != nil {
				return sel, dc.Errorf(dc.Invalid, "select", "", "%w", err)
			}
		}
		matcher, err := labels.NewMatcher(labels.MatchType(m.Type), string(m.Name), string(m.Value))
		if err != nil {
			return sel, dc.Errorf(dc.Invalid, "select", "", "%w", err)
		}
		sel.Matchers = append(sel.Matchers, matcher)
	}
	return sel, nil
}
