package usage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

const (
	// nodeSilence is how long a report waits while none of the remaining nodes makes progress.
	nodeSilence = 10 * time.Second
	// maxNodeBytes bounds what is taken from one node, which may be a worker.
	maxNodeBytes = 16 * dc.MiB
)

// countNodes has all nodes count at once, for as long as they make progress.
func (r *report) countNodes(ctx context.Context, req *dcpb.UsageRequest) {
	call := tree.Call{
		Method: dcpb.UsageSource_Node_FullMethodName, Request: req, Nodes: r.Env.Fanout.Members(), Timeout: nodeSilence,
	}
	r.begin("nodes", int64(len(call.Nodes)))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchdog := time.AfterFunc(nodeSilence, cancel)
	defer watchdog.Stop()
	received := map[dc.NodeID]int{}
	receive := func(n tree.Member, reply *dcpb.UsageReply) error {
		if received[n.ID] += proto.Size(reply); received[n.ID] <= maxNodeBytes {
			watchdog.Reset(nodeSilence)
			r.addOfNode(n.Name, reply)
		}
		return nil
	}
	ended := func(n tree.Member, err error) {
		if received[n.ID] > maxNodeBytes {
			err = fmt.Errorf("its answer exceeds %d MiB", maxNodeBytes/dc.MiB)
		} else if err != nil && ctx.Err() != nil {
			err = fmt.Errorf("no answer for %s", nodeSilence)
		}
		r.miss("node "+n.Name, err)
		r.add(1)
	}
	_ = tree.Stream(ctx, r.Env.Fanout, call, receive, ended) // ended has named each node that the end of ctx cut off
}

func (r *report) addOfNode(node string, reply *dcpb.UsageReply) {
	var entries []*dcpb.UsageEntry
	for _, from := range reply.Entries {
		if e := r.attribute(node, from); e != nil {
			entries = append(entries, e)
		}
	}
	r.add(0, entries...)
	for _, text := range reply.Missing {
		r.miss("node "+node, errors.New(text))
	}
}
