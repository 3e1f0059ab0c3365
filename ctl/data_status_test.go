package ctl

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"missingos/srv/dcpb"
)

// countingAdmin gives its replies in order, and repeats the last.
type countingAdmin struct {
	dcpb.AdminClient
	replies []*dcpb.DataCareReply
}

func (a *countingAdmin) DataStatus(
	context.Context, *dcpb.AdminDataStatusRequest, ...grpc.CallOption,
) (*dcpb.DataCareReply, error) {
	reply := a.replies[0]
	if len(a.replies) > 1 {
		a.replies = a.replies[1:]
	}
	return reply, nil
}

func TestDataStatusShowsNoOldCountAsThePresent(t *testing.T) {
	empty := &dcpb.DataCareReply{CountedMs: 1, Outdated: true}
	for want, replies := range map[string][]*dcpb.DataCareReply{
		"blocks  7, ":                     {empty, empty, {CountedMs: 2, Blocks: 7}},
		"blocks  being counted\n":         {empty},
		"blocks  out of date; there were": {{CountedMs: 1, Blocks: 7, Outdated: true}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			st, err := awaitBlockCount(t.Context(), &Env{}, &countingAdmin{replies: replies})
			if err != nil || writeDataStatus(&out, st, nil) != nil || !strings.HasPrefix(out.String(), want) {
				t.Errorf("got %q (%v), want %q", &out, err, want)
			}
		})
	}
}
