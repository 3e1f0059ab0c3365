package lockfs

import (
	"context"
	"sync/atomic"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// The kernel looks up and stats every directory on the way to .dc/stale, and does not say where the way leads. So a
// directory that the leader does not answer about is taken from the nearest copy. Files, listings and changes never are.
const (
	// leaderWait is how long the leader has to answer about a directory: longer than an election.
	leaderWait = 2 * time.Second
	// probeWait is that time for silenceMemory after it has failed to, because one path takes many answers.
	probeWait     = 50 * time.Millisecond
	silenceMemory = 10 * time.Second
)

// A statter tells of files without their values.
type statter interface {
	Stat(ctx context.Context, path string) (client.LockFile, error)
}

// leaderState remembers whether the leader has lately been silent.
type leaderState struct {
	silentAt atomic.Pointer[time.Time] // nil: it has answered since
}

// A dirLeaser is a Store that keeps directories under leases.
type dirLeaser interface {
	HasDir(path string) bool
	StatDir(ctx context.Context, path string) (f client.LockFile, until time.Time, err error)
}

var _ dirLeaser = (*client.Lock)(nil)

// A walker finds the elements of a path, also without a majority if they are directories.
type walker struct {
	store  Store
	shared *shared
	until  *time.Time // if not nil, the path is a directory's, and this gets the end of its lease
}

func (w walker) leased(path string) bool {
	s, ok := w.store.(dirLeaser)
	return ok && s.HasDir(path)
}

func (w walker) ask(ctx context.Context, path string) (client.LockFile, error) {
	s, ok := w.store.(dirLeaser)
	if !ok || w.until == nil && !s.HasDir(path) {
		return w.store.Stat(ctx, path)
	}
	f, until, err := s.StatDir(ctx, path)
	if w.until != nil {
		*w.until = until
	}
	return f, err
}

func (w walker) Stat(ctx context.Context, path string) (client.LockFile, error) {
	silentAt, wait := &w.shared.leader.silentAt, leaderWait
	if at := silentAt.Load(); at != nil && time.Since(*at) < silenceMemory {
		wait = probeWait
	}
	short, cancel := context.WithTimeout(ctx, wait)
	f, err := w.ask(short, path)
	cancel()
	if dc.KindOf(err) == dc.Unavailable && ctx.Err() == nil {
		silentAt.Store(new(time.Now()))
		if f, err := w.store.StaleView().Stat(ctx, path); err == nil && f.Dir {
			return f, nil
		}
		f, err = w.store.Stat(ctx, path)
	}
	if err == nil || dc.KindOf(err) == dc.NotFound {
		silentAt.Store(nil)
	}
	return f, err
}
