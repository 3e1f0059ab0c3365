package service

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/rpc"
)

const (
	maxPageBytes = 512 << 10
	maxWait      = 20 * time.Second
	// waitPause keeps a follower from searching the head again for each of many small writes.
	waitPause = 20 * time.Millisecond
)

type handler struct {
	dcpb.UnimplementedLogServer
	s *Service
}

func (h handler) Exchange(_ context.Context, req *dcpb.LogExchangeRequest) (*dcpb.LogSettings, error) {
	if err := h.s.env.Authorize(rpc.Principal(req.Header), dc.VerbAdmin, "log/.dc/ctl"); err != nil {
		return nil, err
	}
	err := h.s.adopt(req.Settings)
	return h.s.settings.current.Load(), err
}

func (h handler) Read(ctx context.Context, req *dcpb.LogReadRequest) (*dcpb.LogReadReply, error) {
	s, who := h.s, rpc.Principal(req.Header)
	if req.Audit {
		s = s.audit
	}
	scan, err := s.scanOf(who, req, s.env.Name)
	if err != nil {
		return nil, err
	}
	if req.What == dcpb.LogReadRequest_STATUS {
		return &dcpb.LogReadReply{Status: s.status()}, nil
	}
	timeout := time.NewTimer(min(maxWait, time.Duration(req.WaitMs)*time.Millisecond))
	defer timeout.Stop()
	for {
		reply, err := answer(ctx, s.store.Snapshot(), req.What, scan)
		if err != nil || req.WaitMs == 0 || len(reply.Lines) > 0 || reply.Damaged || reply.After < reply.UpTo {
			return reply, err
		}
		scan.After = reply.After
		select {
		case <-s.store.Appended(scan.After):
			retry.Sleep(ctx, waitPause)
		case <-timeout.C:
			return reply, nil
		case <-s.stopping:
			return nil, errStopping()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func errStopping() error { return dc.Errorf(dc.Unavailable, "", "", "the daemon is stopping") }

// scanOf returns what a principal may have of a request for the lines of a node.
func (s *Service) scanOf(who dc.Principal, req *dcpb.LogReadRequest, node string) (scan store.Scan, err error) {
	scan = store.Scan{
		Selection: store.Selection{After: req.After, UpTo: req.UpTo, UID: req.Uid, Job: req.Job},
		Since:     req.SinceNs, Until: req.UntilNs, Level: logs.Level(req.Level),
		Reverse: req.Reverse, Exact: req.Exact, MaxBytes: int(max(1, min(req.MaxBytes, maxPageBytes))),
	}
	if req.Task != nil {
		scan.Sources = []string{fmt.Sprintf("job:%s/%d", req.Job, *req.Task), "job:" + req.Job}
	}
	if err := s.restrict(&scan.Selection, s.env.Access(), who, req.What, node); err != nil {
		return scan, err
	}
	scan.Pattern, err = store.Compile(req.Grep)
	return scan, err
}

func answer(
	ctx context.Context, v *store.Snapshot, what dcpb.LogReadRequest_What, scan store.Scan,
) (reply *dcpb.LogReadReply, err error) {
	if !scan.Exact {
		// A reader that is under way also gets the lines that have become too old meanwhile, or hears of their loss.
		scan.After, scan.UpTo = cmp.Or(scan.After, v.Floor), min(scan.UpTo, v.Last)
	} else if scan.UpTo > v.Last && v.Last > 0 {
		return nil, dc.Errorf(dc.Stale, "", "", "the node has lost lines since the file was opened; open it again")
	}
	reply = &dcpb.LogReadReply{After: scan.After, UpTo: scan.UpTo}
	switch what {
	case dcpb.LogReadRequest_LINES:
		var page store.Page
		page, err = v.Read(ctx, scan)
		reply.Lines, reply.After, reply.UpTo, reply.Damaged = page.Lines, page.After, page.UpTo, page.Damaged
	case dcpb.LogReadRequest_SIZE:
		var size store.Size
		size, err = v.Measure(ctx, scan.Selection)
		reply.LineCount, reply.LineBytes = size.Lines, size.Bytes
	case dcpb.LogReadRequest_JOBS:
		reply.Jobs, err = v.Jobs(ctx, scan.Selection)
	}
	return reply, err
}

func (s *Service) status() *dcpb.LogStatus {
	copies, sealed := s.copier.Status(), s.store.Sealed()
	status := &dcpb.LogStatus{
		DiskBytes: s.store.Unsealed().Bytes, Segments: int64(len(sealed)), UncopiedSegments: int64(copies.Waiting),
		CopiedBytes: copies.Bytes, ReceivedLines: s.received.Load(), DroppedLines: s.dropped.Load(),
	}
	for _, f := range sealed {
		status.DiskBytes += f.Size
	}
	if err := s.problem.Load(); err != nil {
		status.Problem = oneLine("lines cannot be stored: " + (*err).Error())
	} else if copies.Err != nil {
		status.Problem = oneLine("segments cannot be copied to /dc/data: " + copies.Err.Error())
	} else {
		status.Problem = oneLine(s.settingsProblem())
	}
	if s.syslog != nil {
		status.SyslogAddress = s.syslog.Address()
	}
	return status
}

func oneLine(text string) string { return string(logs.AppendEscaped(nil, []byte(text))) }
