package extract

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"missingos/srv/backup"
	"missingos/srv/dc/restorepb"
)

// frozenGroups has all blocks, and refuses to release one, as a group does while it hands over a slot.
type frozenGroups struct{ restorepb.BlocksClient }

func (frozenGroups) Walk(context.Context, *restorepb.WalkRequest, ...grpc.CallOption) (*restorepb.WalkReply, error) {
	return &restorepb.WalkReply{Unreleased: 1}, nil
}

func TestAMovingSlotIsNotReportedAsVanishingBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := Blocks(t.Context(), nil, frozenGroups{}, false, func(string) *backup.Progress { return nil })
		if err == nil || !strings.Contains(err.Error(), "data groups keep changing") {
			t.Errorf("got %v, want the advice to try again", err)
		}
	})
}
