package ctl

import (
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"missingos/srv/dcpb"
)

// blocksAdmin is a healthy cluster that gives one count of its blocks after the other, and then repeats the last.
type blocksAdmin struct {
	dcpb.UnimplementedAdminServer
	counts []*dcpb.DataCareReply
	asked  atomic.Int32
}

func (*blocksAdmin) Status(context.Context, *dcpb.AdminStatusRequest) (*dcpb.AdminStatusReply, error) {
	return &dcpb.AdminStatusReply{Node: "n1", Nodes: []*dcpb.AdminNode{{Id: 1, Name: "n1", State: "up"}}}, nil
}

func (a *blocksAdmin) DataStatus(context.Context, *dcpb.AdminDataStatusRequest) (*dcpb.DataCareReply, error) {
	return a.counts[min(int(a.asked.Add(1)), len(a.counts))-1], nil
}

func TestARestartWaitsForBlocksThatCanSpareNoPiece(t *testing.T) {
	type counts = []*dcpb.DataCareReply
	coded := func(short uint64, spare ...uint64) *dcpb.DataCareReply {
		code := &dcpb.DataCodeStatus{Code: "4+2", Spare: spare, Short: short}
		return &dcpb.DataCareReply{CountedMs: 1, Codes: []*dcpb.DataCodeStatus{code}}
	}
	safe, atRisk, uncounted := coded(0, 0, 7, 1), coded(0, 7, 0, 1), &dcpb.DataCareReply{}
	single := &dcpb.DataCareReply{
		CountedMs: 1, Copies: []*dcpb.DataCopies{{Copies: 1, Blocks: 5}, {Copies: 3, Blocks: 9}},
	}
	const (
		restarts = "dcctl: restarting n1"
		refused  = "dcctl: nothing was restarted: 7 blocks of code 4+2 need all the pieces that they have left"
	)
	for _, c := range []struct {
		name, flag string
		counts     counts
		warning    string
		restarts   bool
	}{
		{"one piece to spare", "--timeout=1m", counts{safe}, "", true},
		{"none to spare", "--timeout=1ms", counts{atRisk}, "", false},
		{"forced", "--force", counts{atRisk}, "", true},
		{"counted, then rebuilt", "--timeout=1m", counts{uncounted, atRisk, safe}, "", true},
		{"no node for a piece", "--timeout=1m", counts{coded(7, 7, 0, 1)}, "7 blocks have no copy or piece", true},
		{"single copies", "--timeout=1m", counts{single}, "5 blocks have no copy or piece", true},
		{"not counted", "--timeout=1ns", counts{uncounted}, "the blocks are still being counted", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, admin := t.TempDir(), &blocksAdmin{counts: c.counts}
			serveAdmin(t, dir, admin)
			var stderr strings.Builder
			env := &Env{Stdout: io.Discard, Stderr: &stderr, Getenv: func(string) string { return "" }}
			Main(t.Context(), env, []string{"--dir", dir, "node", "restart", c.flag, "n1"})
			said := stderr.String()
			if strings.Contains(said, restarts) != c.restarts || strings.Contains(said, refused) == c.restarts {
				t.Errorf("it said %q, but whether it restarts should be %v", said, c.restarts)
			}
			if strings.Contains(said, "warning: "+c.warning) != (c.warning != "") {
				t.Errorf("it said %q, want the warning %q", said, c.warning)
			}
			if asked := int(admin.asked.Load()); len(c.counts) > 1 && asked != len(c.counts) {
				t.Errorf("it went on after %d counts, want %d", asked, len(c.counts))
			}
		})
	}
}
