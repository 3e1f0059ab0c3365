package service

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/internal/auditheld/heldpb"
	"missingos/srv/logs/store"
	"missingos/srv/tree"
)

// Guard returns the rows of the service. The handler of Read judges its caller itself, as the readers of copies must.
func (s *Service) Guard() guard.Table {
	return guard.Table{
		dcpb.Log_Read_FullMethodName:      {Class: guard.User},
		heldpb.Holder_Hold_FullMethodName: {Class: guard.Node},
		dcpb.Log_Exchange_FullMethodName: {Class: guard.Node, Check: guard.For(
			func(_ context.Context, c *guard.Call, req *dcpb.LogExchangeRequest) error {
				if c.Worker { // it only learns the settings
					req.Settings = nil
				}
				return nil
			},
		)},
	}
}

// restrict is the one place that decides what a principal may read of a node's lines, or of their copies. It narrows
// sel to that. The empty node is any.
func (s *Service) restrict(
	sel *store.Selection, access tree.Access, who dc.Principal, what dcpb.LogReadRequest_What, node string,
) error {
	if s.isAudit() {
		return access.Authorize(who, dc.VerbAdmin, auditPath)
	}
	own := "log/node/" + node
	files := []string{"log/all", "log/tail", "log/.dc/query"}
	switch {
	case what == dcpb.LogReadRequest_END: // only keys, which are times
		return dc.Authorize(who, dc.VerbRead, "log")
	case what == dcpb.LogReadRequest_STATUS:
		files = []string{"log/.dc/stat", "log/.dc/stat.json"}
	case what == dcpb.LogReadRequest_JOBS:
		files = []string{"log/job"}
	case sel.Job != "":
		files = append([]string{"log/job/" + sel.Job}, files...)
	case node != "":
		files = append([]string{own}, files...)
	}
	viewer, err := access.Admit(who, files...)
	if err != nil {
		return err
	}
	if !viewer.SeesAllUsers() {
		if sel.UID != nil && *sel.UID != who.UID {
			return dc.Errorf(dc.Denied, "", "", "only root may read the lines of another user")
		}
		sel.UID = &who.UID
	}
	jobless := viewer.Sees(who.UID, "")
	if viewer.Free() && jobless {
		return nil
	}
	hidden := map[string]bool{"": !jobless || node != "" && !viewer.Reads(own)}
	sel.Hides = func(job string) bool {
		hide, known := hidden[job]
		if !known {
			hide = !viewer.Reads("log/job/"+job) || !viewer.SeesJob(job)
			hidden[job] = hide
		}
		return hide
	}
	return nil
}
