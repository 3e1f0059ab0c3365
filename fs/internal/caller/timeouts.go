package caller

import (
	"context"
	"time"

	"missingos/srv/dc/chans"
)

// After each of these the answer is unknown.
const (
	// CloseTimeout is for a [Search] for the other descriptors of a file that is being closed.
	CloseTimeout = time.Second
	// DescriptorTimeout is for a [Search] in one process, whose answer only saves a wait.
	DescriptorTimeout = 100 * time.Millisecond

	watchesTimeout     = 3 * time.Second
	mappingsTimeout    = time.Second
	allMappingsTimeout = 5 * time.Second

	// The daemon can have a request before its caller sleeps. CallNow reads the system call syscallTries times, and
	// CallOf repeats that for sleepTries milliseconds.
	syscallTries, sleepTries = 4, 50
)

// Search runs find, which may block on a process that waits for this mount. Only the timeout ends the search, since a
// signal does not end a close.
func Search(timeout time.Duration, find func(context.Context) bool) Answer {
	found := false
	err := within(context.Background(), timeout, func(ctx context.Context) error {
		found = find(ctx)
		if found {
			return nil
		}
		return ctx.Err()
	})
	return answer(err == nil && found, err == nil)
}

// within waits for fn until the timeout. After an error, fn may still be running.
func within(ctx context.Context, timeout time.Duration, fn func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := chans.Await(ctx, 0, func() error { return fn(ctx) })
	return err
}
