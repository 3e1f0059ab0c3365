package node

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/retry"
)

// A node that cannot write at all is down, but its process stays and starts it again when the cause has gone.

const (
	// startDescriptors is how many files the process must be able to open before it tries to start a node.
	startDescriptors = 64
	maxStartPause    = 5 * time.Second
)

// isShortage tells whether err comes from a lack of space, inodes or descriptors, or from a read-only disk. It goes by
// the text, because that is all that Badger keeps of an errno.
func isShortage(err error) bool {
	errnos := []unix.Errno{unix.ENOSPC, unix.EDQUOT, unix.EROFS, unix.EMFILE, unix.ENFILE}
	return slices.ContainsFunc(errnos, func(e unix.Errno) bool { return strings.Contains(err.Error(), e.Error()) })
}

// startShortage says why a node cannot start in dir even with its ballast; empty if nothing is known against it.
func startShortage(dir string, reserveBytes uint64) string {
	s, err := newSpace(dir, "", reserveBytes, slog.New(slog.DiscardHandler))
	if err != nil {
		return "" // Start explains it
	}
	if now := s.state.Load(); now.exhausted() {
		return now.shortage
	}
	return descriptorShortage(startDescriptors)
}

// startWhenPossible is Start, but waits out a shortage. It returns neither a node nor an error if ctx ends first.
func startWhenPossible(ctx context.Context, cfg Config) (*Node, error) {
	logged := ""
	for pause := spaceEvery; ; {
		why := startShortage(cfg.Dir, cfg.ReserveBytes)
		if why == "" {
			n, err := Start(cfg)
			if err == nil || !isShortage(err) {
				return n, err
			}
			why, pause = err.Error(), retry.Backoff{Max: maxStartPause}.After(pause)
		}
		// Figures follow the colon, and change all the time.
		if cause, _, _ := strings.Cut(why, ":"); cause != logged && cfg.Log != nil {
			logged = cause
			cfg.Log.Error("the node cannot start, and waits until it can", "dir", cfg.Dir, "why", why)
		}
		if !retry.Sleep(ctx, pause) {
			return nil, nil
		}
	}
}
