package metrics

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// tolerance asks this node's leader of meta how many failures the cluster survives. It returns nil if that fails.
func (ob *observer) tolerance(ctx context.Context) (tolerance *dcpb.Tolerance) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		h.Group = uint64(dc.MetaGroup)
		reply, err := dcpb.NewMetaClient(cc).Status(ctx, &dcpb.MetaStatusRequest{Header: h, OnlyTolerance: true})
		tolerance = reply.GetTolerance()
		return err
	}
	if ob.env.Client.OnNode(ctx, ob.env.Node, ask) != nil {
		return nil
	}
	return tolerance
}

// checkTolerance is silent about a single machine, of which nobody expects redundancy. While all nodes are up, new
// groups and leaders get time to settle.
func (ob *observer) checkTolerance(o *observation, tolerance *dcpb.Tolerance, members []tree.Member) {
	if tolerance == nil || tolerance.GetFailures() > 0 {
		return
	}
	full, after := 0, settleTime
	action := "see `dcctl status` and `dcctl data status`; a cluster needs three full members"
	for _, m := range members {
		if m.Worker || m.Removed {
			continue
		}
		full++
		if m.Down {
			after, action = 0, "bring back or replace the nodes that are down, and stop no other until then"
		}
	}
	if full > 1 {
		ob.raise(o, after, alert(Warning, "no-redundancy", "cluster",
			"it may not survive the failure of another node: "+tolerance.Reason, action))
	}
}
