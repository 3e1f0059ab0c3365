package builtin

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

// daemons are nodes that take every step, by the format version that each answers with.
type daemons map[dc.NodeID]string

func (d daemons) Conn(n dc.NodeID) (grpc.ClientConnInterface, error) {
	local := rpc.NewLocal()
	dcpb.RegisterDaemonServer(local, daemon{format: d[n]})
	return local, nil
}

type daemon struct {
	dcpb.UnimplementedDaemonServer
	format string
}

func (d daemon) Finalize(context.Context, *dcpb.DaemonFinalizeRequest) (*dcpb.DaemonFinalizeReply, error) {
	return &dcpb.DaemonFinalizeReply{FormatVersion: d.format}, nil
}

func TestTheAnswerOfRelease012DoesNotCountForFinalizing(t *testing.T) {
	c := client.New(client.Config{Node: 1, Nodes: daemons{1: dc.FormatVersion.String(), 2: ""}})
	f := finalizeOn{&tree.Fanout{Self: 1, OnNode: c.OnNode}}
	// Node 2 has gone back, and has not registered that yet.
	nodes := []*dcpb.MetaMapNode{{Id: 1, Version: "0.16.0"}, {Id: 2, Version: "0.16.0"}}
	failed := f.step(t.Context(), dcpb.DaemonFinalizeRequest_STEP_PREPARE, nodes)
	if len(failed) != 1 || !errors.Is(failed[2], dc.Unsupported) {
		t.Errorf("got the failures %v, want that only node 2 is too old", failed)
	}
}
