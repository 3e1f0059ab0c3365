package backup

import (
	"context"
	"runtime"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// Progress counts bytes while a command runs. Any goroutine may read it.
type Progress struct {
	Done  atomic.Int64
	Total atomic.Int64 // an estimate; 0 until it is known
	// Writers is the number of nodes that were chosen to write packs, or 0 if this process writes all.
	Writers atomic.Int64
}

// GCPercent suits a process that writes or reads a backup (see debug.SetGCPercent). Its heap is a fixed number of large
// buffers, which are cheap to collect, and which Go's default would let grow to twice their size in a long run.
const GCPercent = 30

// workers is how many frames are compressed or decompressed at a time.
func workers() int { return min(runtime.GOMAXPROCS(0), 8) }

// A producer calls emit for each of its items, until that fails.
type producer[T any] = func(ctx context.Context, emit func(T) error) error

// inOrder runs work concurrently on the items that produce emits, and passes them to consume in their order, in one
// goroutine. A few more items than there are workers are under way, so that waiting for I/O does not idle the CPUs.
func inOrder[T any](
	ctx context.Context, produce producer[T], work func(context.Context, T) error, consume func(T) error,
) error {
	return inWindow(ctx, workers()+2, produce, work, consume)
}

// inWindow is inOrder with about window items under way.
func inWindow[T any](
	ctx context.Context, window int, produce producer[T], work func(context.Context, T) error, consume func(T) error,
) error {
	type task struct {
		item T
		done chan struct{} // closed if work has succeeded
	}
	g, ctx := errgroup.WithContext(ctx)
	tasks := make(chan task, window)
	g.Go(func() error {
		defer close(tasks)
		return produce(ctx, func(item T) error {
			t := task{item, make(chan struct{})}
			select {
			case tasks <- t:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			g.Go(func() error {
				err := work(ctx, item)
				if err == nil {
					close(t.done)
				}
				return err
			})
			return nil
		})
	})
	g.Go(func() error {
		for t := range tasks {
			select {
			case <-t.done:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			if err := consume(t.item); err != nil {
				return err
			}
		}
		return nil
	})
	return g.Wait()
}
