package file

import (
	"context"
	"time"
)

// An Author is the task, or the tasks, on whose behalf a change is made. Its methods do not call the service.
type Author interface {
	// Lease gives the time for which the change may still be sent, or 0 if there is no limit. It returns dc.Stale once
	// the task may have been started again, since a late change could then undo its successor's.
	Lease() (time.Duration, error)
	// Defer is called before write-back answers the change from memory, which it must not do if ok is false. settle is
	// called once, when the change has been committed or lost.
	Defer() (settle func(lost bool), ok bool)
	// Restarted gives the time since boot at which the task took the place of an attempt that lost writes, or 0.
	Restarted() time.Duration
}

type authorKey struct{}

// WithAuthor names the author of the changes that are made with ctx. It may be nil.
func WithAuthor(ctx context.Context, a Author) context.Context {
	return context.WithValue(ctx, authorKey{}, a)
}

// AuthorOf gives the author, or nil.
func AuthorOf(ctx context.Context) Author {
	a, _ := ctx.Value(authorKey{}).(Author)
	return a
}
