package usage

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

func TestDiskUsageCountsEachBlockOnceAndFollowsNoLink(t *testing.T) {
	t.Chdir(t.TempDir())
	content := make([]byte, 2*dc.MiB)
	rand.Read(content)
	err := errors.Join(
		os.MkdirAll("task/"+strings.Repeat("d/", maxDepth), 0o700), os.WriteFile("outside", content, 0o600),
		os.WriteFile("task/d/f", content, 0o600), os.Link("task/d/f", "task/g"), os.Symlink("..", "task/up"),
		os.WriteFile("task/sparse", nil, 0o600), os.Truncate("task/sparse", dc.GiB))
	if err != nil {
		t.Fatal(err)
	}
	got, err := diskUsage(t.Context(), "task", func() {})
	if got/dc.MiB != 2 || err == nil {
		t.Errorf("got %d bytes and %v, want 2 MiB and an error about the depth", got, err)
	}
}

// slowNode reports a byte each second for a minute, and then ends or hangs.
type slowNode struct {
	dcpb.UnimplementedUsageSourceServer
	hangs bool
}

func (n slowNode) Node(_ *dcpb.UsageRequest, out dcpb.UsageSource_NodeServer) error {
	for range 60 {
		entries := []*dcpb.UsageEntry{
			{Kind: dcpb.UsageEntry_SCRATCH, Amount: 1}, {Kind: dcpb.UsageEntry_TABLE, Amount: 9},
		}
		if err := out.Send(&dcpb.UsageReply{Entries: entries}); err != nil {
			return err
		}
		time.Sleep(time.Second)
	}
	if n.hangs {
		<-out.Context().Done()
	}
	return out.Context().Err()
}

type recorder struct {
	dcpb.Usage_ReportServer
	bytes   int64
	missing []string
}

func (r *recorder) Send(reply *dcpb.UsageReply) error {
	for _, e := range reply.Entries {
		r.bytes += e.Amount
	}
	r.missing = append(r.missing, reply.Missing...)
	return nil
}

func TestASlowNodeIsAwaitedAndOneThatHangsIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fanout := &tree.Fanout{
			Members: func() []tree.Member { return []tree.Member{{ID: 1, Name: "slow"}, {ID: 2, Name: "hung"}} },
			OnNode: func(ctx context.Context, n dc.NodeID, call client.Call) error {
				conn := rpc.NewLocal()
				dcpb.RegisterUsageSourceServer(conn, slowNode{hangs: n == 2})
				return call(ctx, conn, &dcpb.Header{})
			},
		}
		out := &recorder{}
		r := &report{Service: &Service{Env: &tree.Env{Fanout: fanout}}, out: out}
		r.countNodes(t.Context(), &dcpb.UsageRequest{})
		if diff := cmp.Diff(out.missing, []string{"node hung: no answer for 10s"}); diff != "" || out.bytes != 120 {
			t.Errorf("got %d bytes, want 120; %s", out.bytes, diff)
		}
	})
}
