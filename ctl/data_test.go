package ctl

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dcpb"
)

func TestAGroupThatHasNotCountedHidesNoLossOfOthers(t *testing.T) {
	var out strings.Builder
	st := &dcpb.DataCareReply{Lost: 1, LostBlocks: []string{"b1"}, Wanted: 3, Copies: []*dcpb.DataCopies{{Copies: 2, Blocks: 5}}}
	if err := writeDataStatus(&out, st, nil); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"being counted", "5, too few", "1, such as b1"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("got %q, want %q in it", &out, want)
		}
	}
}

// stuckCare is a daemon whose status never changes.
type stuckCare struct {
	dcpb.AdminClient
	doing string
}

func (c stuckCare) DataStatus(
	context.Context, *dcpb.AdminDataStatusRequest, ...grpc.CallOption,
) (*dcpb.DataCareReply, error) {
	return &dcpb.DataCareReply{Queued: 1, Doing: c.doing}, nil
}

func TestARepairDoesNotWaitForBalancingOrForCopiesThatAreStuck(t *testing.T) {
	for doing, limit := range map[string]time.Duration{
		"balancing": time.Minute, "coding": time.Minute, "repairing": time.Hour,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			if err := waitCare(ctx, stuckCare{doing: doing}); err != nil {
				t.Errorf("%s: %v", doing, err)
			}
		})
	}
}
