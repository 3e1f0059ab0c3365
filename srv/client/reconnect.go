package client

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/dc/retry"
)

const (
	// reconnectTimeout is above the longest pause between two attempts to dial a node.
	reconnectTimeout = 2 * time.Second
	reconnectPause   = 100 * time.Millisecond
)

// reconnecting is a connection whose streams wait briefly for their node. One that has just returned gets tasks before
// the other nodes have dialled it again. Opening a stream sends no request, so no command can start twice.
type reconnecting struct{ grpc.ClientConnInterface }

func (c reconnecting) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	for deadline := time.Now().Add(reconnectTimeout); ; {
		stream, err := c.ClientConnInterface.NewStream(ctx, desc, method, opts...)
		if status.Code(err) != codes.Unavailable || time.Now().After(deadline) || !retry.Sleep(ctx, reconnectPause) {
			return stream, err
		}
	}
}
