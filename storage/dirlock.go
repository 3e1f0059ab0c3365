package storage

import (
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// lockDir keeps a shard from being opened twice. Badger's own lock is off: Badger releases it by closing a descriptor,
// which leaves it with any copy, such as that of a child before its exec, and a shard reopens its files all the time.
func lockDir(dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("lock the directory (is the shard open already?): %w", err)
	}
	return sync.OnceFunc(func() {
		_ = unix.Flock(int(f.Fd()), unix.LOCK_UN)
		_ = f.Close()
	}), nil
}
