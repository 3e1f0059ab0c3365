package transport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
)

// A frozenPeer is a connection on which a stream never opens.
type frozenPeer struct{ grpc.ClientConnInterface }

func (frozenPeer) NewStream(
	ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestAPullEndsWhenItsStreamDoesNotOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := New(Config{Node: 1, Dial: func(dc.NodeID) (grpc.ClientConnInterface, error) { return frozenPeer{}, nil }})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := tr.Pull(ctx, 2, &PullRequest{Group: 1}); err == nil || ctx.Err() != nil {
			t.Fatalf("the pull ended with %v, and its caller's context with %v", err, ctx.Err())
		}
	})
}
