package ctl

import (
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestDataStatusExplainsACodeInAClusterThatHasShrunk(t *testing.T) {
	st := &dcpb.DataCareReply{CountedMs: 1, Stores: []*dcpb.DataStore{{State: "down"}}, Codes: []*dcpb.DataCodeStatus{{
		Code: "4+2", Blocks: 6, Bytes: 24 * dc.MiB, PieceBytes: 36 * dc.MiB, CopyBytes: 72 * dc.MiB,
		Spare: []uint64{1, 2, 3}, Short: 3, WaitingBytes: 8 * dc.MiB, SmallBytes: dc.KiB, Obstacle: "why",
	}}}
	groups := []*dcpb.AdminGroup{{Name: "data/0", Kind: "data", Replicas: make([]*dcpb.AdminReplica, 3)}}
	const want = `
code 4+2
  coded             6 blocks, 24 MiB, 75% of what is due
  saved             36 MiB: 36 MiB of pieces in place of 72 MiB of copies
  to code           8 MiB
  keep copies       1 KiB: in blocks below 1 MiB
  survive 0 losses  1 blocks, too few pieces
  survive 1 loss    2 blocks, too few pieces
  survive 2 losses  3 blocks
  nodes down        1; each is one of those losses for the blocks that have a piece there
  metadata          group data/0 has 3 replicas, and survives only 1 of the code's 2 failures; with five nodes, run ` +
		"`dcctl group replicas 5`" + `
  too few nodes     3 blocks lack a piece that no node can take, so they survive fewer losses (why)
  what to do        add a node, `
	var out strings.Builder
	if err := writeDataStatus(&out, st, groups); err != nil || !strings.Contains(out.String(), want) {
		t.Errorf("got %s (%v), want %s", &out, err, want)
	}
	if got := few(st); got != 3 {
		t.Errorf("%d blocks count for the exit status, want 3", got)
	}
}
