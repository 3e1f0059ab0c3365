package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// returningNode refuses streams until a time.
type returningNode struct {
	grpc.ClientConnInterface
	back time.Time
}

func (n returningNode) NewStream(
	context.Context, *grpc.StreamDesc, string, ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if time.Now().Before(n.back) {
		return nil, status.Error(codes.Unavailable, "connection refused")
	}
	return nil, nil
}

func TestAStreamWaitsForANodeThatHasJustReturnedButNotForADeadOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for away, want := range map[time.Duration]codes.Code{time.Second: codes.OK, time.Minute: codes.Unavailable} {
			cc := reconnecting{returningNode{back: time.Now().Add(away)}}
			if _, err := cc.NewStream(t.Context(), nil, "method"); status.Code(err) != want {
				t.Errorf("with a node that is away for %v: got %v, want %v", away, err, want)
			}
		}
	})
}
