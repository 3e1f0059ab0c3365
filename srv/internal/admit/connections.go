package admit

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"missingos/srv/dc/retry"
)

// acceptDelay is the pause after a failure to accept, as when the daemon has no descriptor left.
const acceptDelay = 100 * time.Millisecond

// Connections calls serve in a goroutine for each connection of l, and closes those beyond the limit. When ctx ends or
// l is closed, it closes l, ends the context of serve, and waits for it. serve must close its connection.
func Connections(ctx context.Context, l net.Listener, limit int64, serve func(context.Context, net.Conn)) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { <-ctx.Done(); _ = l.Close() })
	slots := semaphore.NewWeighted(limit)
	for {
		nc, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed), err != nil && !retry.Sleep(ctx, acceptDelay):
			return
		case err != nil:
		case !slots.TryAcquire(1):
			_ = nc.Close()
		default:
			running.Go(func() {
				defer slots.Release(1)
				serve(ctx, nc)
			})
		}
	}
}
