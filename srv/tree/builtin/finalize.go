package builtin

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
	"missingos/storage/block"
)

// finalizeStepTimeout is how long a node has for a step of finalizing, which syncs a file or two.
const finalizeStepTimeout = 10 * time.Second

// RefuseOlder makes release 0.11 refuse the directory of a node that is not running.
func RefuseOlder(nodeDir string) error { return block.RefuseOlder(BlocksDir(nodeDir)) }

// finalizeOn implements meta.Config.Finalize.
type finalizeOn struct{ fanout *tree.Fanout }

func (f finalizeOn) step(
	ctx context.Context, step dcpb.DaemonFinalizeRequest_Step, nodes []*dcpb.MetaMapNode,
) map[dc.NodeID]error {
	call := tree.Call{
		Method: dcpb.Daemon_Finalize_FullMethodName, Timeout: finalizeStepTimeout,
		Request: &dcpb.DaemonFinalizeRequest{Step: step, FormatVersion: dc.FormatVersion.String()},
	}
	for _, n := range nodes {
		call.Nodes = append(call.Nodes, tree.Member{
			ID: dc.NodeID(n.Id), Name: n.Name, Address: n.Address, Version: dc.RunningVersion(n.Version),
		})
	}
	failed := map[dc.NodeID]error{}
	answers, missing := tree.Gather[dcpb.DaemonFinalizeReply](ctx, f.fanout, call)
	for _, a := range answers {
		// A node that has just gone back to 0.12 answers too, but has taken the step towards its own format.
		if known, _ := dc.ParseVersion(a.Reply.FormatVersion); known.Before(dc.FormatVersion) {
			failed[a.Node.ID] = dc.Unsupported
		}
	}
	for _, m := range missing {
		failed[m.Node.ID] = m.Err
	}
	return failed
}
