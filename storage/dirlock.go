package storage

import (
	"errors"
	"os"
	"time"

	"github.com/dgraph-io/badger/v4"
	"golang.org/x/sys/unix"
)

// dirLockWait is how long opening a Badger directory waits for its lock.
const dirLockWait = 5 * time.Second

// openManaged opens a Badger directory, which may have just been closed. Badger releases its flock by closing the
// descriptor, so a child of this process keeps the lock between fork and exec.
func openManaged(opt badger.Options) (*badger.DB, error) {
	if dir, err := os.Open(opt.Dir); err == nil { // Badger reports what is wrong with the directory or its lock
		fd, until := int(dir.Fd()), time.Now().Add(dirLockWait)
		for errors.Is(unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) && time.Now().Before(until) {
			time.Sleep(time.Millisecond)
		}
		_ = unix.Flock(fd, unix.LOCK_UN) // unlike close, this also covers a child's copy
		_ = dir.Close()
	}
	db, err := badger.OpenManaged(opt)
	if l, ok := opt.Logger.(*badgerLog); ok && err == nil {
		l.db.Store(db)
	}
	return db, err
}
