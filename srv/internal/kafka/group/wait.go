package group

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// A waiter is a call that waits for its one answer. It is nil if none waits.
type waiter[T any] chan outcome[T]

type outcome[T any] struct {
	value T
	err   error
}

func (w *waiter[T]) answer(value T, err error) {
	if *w != nil {
		*w <- outcome[T]{value, err} // it has room for one
		*w = nil
	}
}

func (w waiter[T]) wait(ctx context.Context) (value T, _ error) {
	select {
	case o := <-w:
		return o.value, o.err
	case <-ctx.Done():
		return value, kerr.NotCoordinator
	}
}

// A timer calls a function under a mutex, unless it was stopped or set again under that mutex.
type timer struct{ current *time.Timer }

func (t *timer) set(mu *sync.Mutex, after time.Duration, fn func()) {
	t.stop()
	var this *time.Timer
	this = time.AfterFunc(after, func() {
		mu.Lock()
		defer mu.Unlock()
		if t.current == this {
			fn()
		}
	})
	t.current = this
}

func (t *timer) stop() {
	if t.current != nil {
		t.current.Stop()
		t.current = nil
	}
}
