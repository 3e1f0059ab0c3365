package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/node/internal/staging"
)

const lockPatience = time.Second

// A dirLock is the open lock file of a node's directory.
type dirLock struct{ *os.File }

// Close unlocks first. Closing alone leaves the lock with any copy of the descriptor, such as a new child's.
func (l *dirLock) Close() error {
	_ = unix.Flock(int(l.Fd()), unix.LOCK_UN) // closing reports a bad descriptor
	return l.File.Close()
}

// lockDir takes dir for this process, until the result is closed.
func lockDir(dir string) (*dirLock, error) {
	lock, err := lockAnyDir(dir)
	if err != nil {
		return nil, err
	}
	if err := staging.RefuseUnfinished(dir); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// lockAnyDir is lockDir without the refusal of an unfinished restore.
func lockAnyDir(dir string) (*dirLock, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, dc.Wrap(err, "open directory", dir)
	}
	path := filepath.Join(dir, "lock")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, dc.Wrap(err, "lock directory", dir)
	}
	// A daemon that has just been killed may take a moment to let go.
	for until := time.Now().Add(lockPatience); ; time.Sleep(20 * time.Millisecond) {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) || time.Now().After(until) {
			break
		}
	}
	if errors.Is(err, unix.EWOULDBLOCK) {
		holder, _ := os.ReadFile(path)
		_ = f.Close()
		return nil, dc.Errorf(dc.Busy, "lock directory", dir, "another daemon runs on this directory (pid %s)", strings.TrimSpace(string(holder)))
	}
	if err == nil {
		err = f.Truncate(0)
	}
	if err == nil {
		_, err = fmt.Fprintln(f, os.Getpid())
	}
	if err != nil {
		_ = f.Close()
		return nil, dc.Wrap(err, "lock directory", dir)
	}
	return &dirLock{f}, nil
}
