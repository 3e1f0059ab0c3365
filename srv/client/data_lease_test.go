package client

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// fickle is two replicas of a data group that break the first connection for leases, and the keeper of the node that connects.
type fickle struct {
	dcpb.UnimplementedDataServer
	file.Keeper
	local *rpc.Local

	told     atomic.Bool // that all leases have ended
	replaced chan bool   // told, as it was when the next connection came
}

func (f *fickle) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return f.local, nil }
func (f *fickle) Group(string) (dc.GroupID, error)                 { return 4, nil }
func (f *fickle) Replicas(dc.GroupID) []dc.NodeID                  { return []dc.NodeID{1, 2} }
func (f *fickle) RevokedAll()                                      { f.told.Store(true) }

func (f *fickle) Leases(s grpc.BidiStreamingServer[dcpb.DataLeasesRequest, dcpb.DataLeasesReply]) error {
	hello, err := s.Recv()
	if err != nil {
		return err
	}
	if hello.Replaces != 0 {
		f.replaced <- f.told.Load()
		<-s.Context().Done()
		return nil
	}
	if err := s.Send(&dcpb.DataLeasesReply{Connection: 7, TtlMs: 2000}); err != nil {
		return err
	}
	time.Sleep(time.Second)
	return dc.Errorf(dc.Unavailable, "", "", "broken")
}

// A leader waits for no lease of a connection that has been replaced, so by then the kernel must keep nothing under them.
func TestLeasesAreGivenUpBeforeTheirConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fickle{local: rpc.NewLocal(), replaced: make(chan bool, 1)}
		dcpb.RegisterDataServer(f.local, f)
		d := NewData(New(Config{Node: 3, Nodes: f, Directory: f}), DataConfig{})
		defer d.Close()
		d.SetKeeper(f)
		d.Leased(file.Root) // the first question makes it connect
		if !<-f.replaced {
			t.Error("the keeper has not been told")
		}
	})
}
