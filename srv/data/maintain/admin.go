package maintain

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	// A page of a check may read all rows of a group. It has checkPageTimeout, as long as the groups answer another call
	// after each checkProbeEvery.
	checkPageTimeout = 24 * time.Hour
	checkProbeEvery  = 10 * time.Minute
	// answerTimeout bounds the other calls of a command whose own limit is hours, so that it ends without a majority.
	answerTimeout = time.Minute
	checkListed   = 512 // blocks of a node's store that are looked up, or reported, at a time
)

type admin struct {
	dcpb.UnimplementedAdminServer
	n *Node
}

// NewAdmin returns a server of the admin socket's methods about /dc/data. The socket checks who may call them.
func NewAdmin(n *Node) dcpb.AdminServer { return &admin{n: n} }

// DataStatus tells how the blocks of files are, and what the planner does.
func (a *admin) DataStatus(ctx context.Context, _ *dcpb.AdminDataStatusRequest) (*dcpb.DataCareReply, error) {
	ctx = dc.WithPrincipal(ctx, dc.System(a.n.ID))
	st, err := a.n.Files.Care(ctx)
	if err == nil && a.n.Planner.Check() == nil { // an earlier leader would not know the call
		st.Planner, err = a.n.Files.Planner(ctx)
	}
	return st, err
}

// DataPlanner tells what the planner does, after turning it off or on if that is asked for.
func (a *admin) DataPlanner(ctx context.Context, req *dcpb.DataPlannerRequest) (*dcpb.DataPlannerReply, error) {
	ctx = dc.WithPrincipal(ctx, dc.System(a.n.ID))
	err := a.n.Planner.Check()
	if err == nil && req.Off != nil {
		err = a.n.Files.SetPlanner(ctx, *req.Off)
	}
	if err != nil {
		return nil, err
	}
	return a.n.Files.Planner(ctx)
}

// DataGroups tells what each data group holds, after spreading files over more if that is asked for.
func (a *admin) DataGroups(ctx context.Context, req *dcpb.AdminDataGroupsRequest) (*dcpb.AdminDataGroupsReply, error) {
	ctx = dc.WithPrincipal(ctx, dc.System(a.n.ID))
	if req.Spread {
		if err := a.n.Files.Spread(ctx, int(req.Groups), req.Dirs); err != nil {
			return nil, err
		}
	}
	groups, err := a.n.Files.Groups(ctx, req.Slots)
	return &dcpb.AdminDataGroupsReply{Groups: groups}, err
}

// DataMove moves a slot to another data group.
func (a *admin) DataMove(ctx context.Context, req *dcpb.DataMoveRequest) (*dcpb.DataMoveReply, error) {
	return &dcpb.DataMoveReply{}, a.n.Files.Move(dc.WithPrincipal(ctx, dc.System(a.n.ID)), int(req.Slot), int(req.To))
}

// DataCheck checks files and blocks part by part.
func (a *admin) DataCheck(req *dcpb.AdminDataCheckRequest, out grpc.ServerStreamingServer[dcpb.AdminDataCheckReply]) error {
	ctx := dc.WithPrincipal(out.Context(), dc.System(a.n.ID))
	groups, err := inTime(ctx, a.groups)
	if err != nil {
		return err
	}
	for _, part := range data.CheckParts() {
		if err := a.checkPart(ctx, len(groups), part, req, out); err != nil {
			return err
		}
	}
	st, err := inTime(ctx, a.n.Files.Care)
	if err != nil {
		return err
	}
	for _, s := range st.Stores {
		if err := a.checkStore(ctx, s, req.Repair, out); err != nil {
			return err
		}
	}
	return nil
}

func (a *admin) groups(ctx context.Context) ([]*dcpb.DataSpaceReply, error) {
	return a.n.Files.Groups(ctx, false)
}

// inTime gives a call answerTimeout.
func inTime[T any](ctx context.Context, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	return call(ctx)
}

func (a *admin) checkPart(ctx context.Context, groups int, part string, req *dcpb.AdminDataCheckRequest, out grpc.ServerStreamingServer[dcpb.AdminDataCheckReply]) error {
	q := &dcpb.DataCheckRequest{Part: part, Read: req.Read, Repair: req.Repair}
	checked := uint64(0)
	var blocks unreadable
	send := func(f *dcpb.DataFinding) error {
		return out.Send(&dcpb.AdminDataCheckReply{Part: part, Checked: checked, Findings: []*dcpb.DataFinding{f}})
	}
	for group := 0; ; {
		r, err := a.checkPage(ctx, group, q)
		if err != nil {
			return err
		}
		checked += r.Checked
		if blocks.add(r.Findings); blocks.full() || len(r.Next) == 0 {
			if err := a.nameFiles(ctx, group, blocks, send); err != nil {
				return err
			}
			blocks = unreadable{}
		}
		if len(r.Next) == 0 {
			group++
		}
		done := group == groups
		if done || len(r.Findings) > 0 {
			if err := out.Send(&dcpb.AdminDataCheckReply{Part: part, Checked: checked, Done: done, Findings: r.Findings}); err != nil {
				return err
			}
		}
		if done {
			return nil
		}
		q.From = r.Next
	}
}

// checkPage has a group check one page, and gives up if the groups stop answering meanwhile.
func (a *admin) checkPage(ctx context.Context, group int, q *dcpb.DataCheckRequest) (*dcpb.DataCheckReply, error) {
	ctx, cancel := context.WithTimeout(ctx, checkPageTimeout)
	var probing sync.WaitGroup
	var silent error
	probing.Go(func() {
		defer cancel()
		for silent == nil && retry.Sleep(ctx, checkProbeEvery) {
			if _, err := inTime(ctx, a.groups); ctx.Err() == nil {
				silent = err
			}
		}
	})
	reply, err := a.n.Files.Check(ctx, group, q)
	cancel()
	probing.Wait()
	if err != nil {
		return nil, cmp.Or(silent, err)
	}
	return reply, nil
}

// checkStore looks for blocks in a node's store that should not be there.
func (a *admin) checkStore(ctx context.Context, s *dcpb.DataStore, repair bool, out grpc.ServerStreamingServer[dcpb.AdminDataCheckReply]) error {
	n, reply := dc.NodeID(s.Node), &dcpb.AdminDataCheckReply{Part: "store of " + s.Name, Done: true}
	find := func(what, where, format string, args ...any) {
		reply.Findings = append(reply.Findings, &dcpb.DataFinding{What: what, Where: where, Text: fmt.Sprintf(format, args...)})
	}
	if s.State == "dead" { // one that is said to be down may have started since, and is tried
		find("unasked", "node "+s.Name, "the node is dead, so its blocks were not checked")
		return out.Send(reply)
	}
	wrong, wait := 0, convertedWait
	for after := (file.BlockID{}); ; {
		page, err := a.n.Files.ListBlocks(ctx, n, after, checkListed)
		if err != nil {
			find("unasked", "node "+s.Name, "%v", err)
			break
		}
		ids := make([]file.BlockID, len(page))
		for i, b := range page {
			ids[i], after = b.Block.Whole(), b.Block
		}
		places, err := inTime(ctx, func(ctx context.Context) ([][]dc.NodeID, error) {
			return a.n.Files.Locate(ctx, ids)
		})
		if err != nil {
			return err
		}
		converting := a.converting(ctx, n, page, places, &wait)
		for i, b := range page {
			switch {
			case file.Names(places[i], n, b.Block) || converting[b.Block]:
			case b.Block != ids[i] && len(places[i]) > 0:
				wrong++
				find("surplus", "block "+ids[i].String(), "%s has a surplus piece", s.Name)
			case len(places[i]) > 0:
				wrong++
				find("surplus", "block "+b.Block.String(), "%s has a surplus copy", s.Name)
			case b.Age >= file.OrphanAge:
				wrong++
				find("orphan", "block "+ids[i].String(),
					"%s has had it for %s, and no file references it; it is deleted when two scans or repairs, %s "+
						"apart, have confirmed that", s.Name, b.Age.Round(time.Minute), file.SettledAge)
			}
		}
		reply.Checked += uint64(len(page))
		if len(page) < checkListed {
			break
		}
	}
	if repair && wrong > 0 {
		if deleted, err := a.n.Files.CollectBlocks(ctx, n); err != nil {
			find("unasked", "node "+s.Name, "cannot collect its unreferenced blocks: %v", err)
		} else if deleted >= wrong {
			for _, f := range reply.Findings {
				f.Mended = true
			}
		}
	}
	return sendInParts(out, reply)
}

// sendInParts keeps each message small: a node that was dead may have millions of surplus copies.
func sendInParts(out grpc.ServerStreamingServer[dcpb.AdminDataCheckReply], last *dcpb.AdminDataCheckReply) error {
	for ; len(last.Findings) > checkListed; last.Findings = last.Findings[checkListed:] {
		part := &dcpb.AdminDataCheckReply{Part: last.Part, Checked: last.Checked, Findings: last.Findings[:checkListed]}
		if err := out.Send(part); err != nil {
			return err
		}
	}
	return out.Send(last)
}

// DataSplit splits a slot, and reports its progress.
func (a *admin) DataSplit(req *dcpb.DataSplitRequest, stream dcpb.Admin_DataSplitServer) error {
	ctx := dc.WithPrincipal(stream.Context(), dc.System(a.n.ID))
	_, err := a.n.Files.Split(ctx, int(req.Slot), req.Weight, func(into int, got int64) {
		_ = stream.Send(&dcpb.DataSplitReply{Slot: uint32(into), Weight: got}) // a broken stream ends ctx
	})
	return err
}
