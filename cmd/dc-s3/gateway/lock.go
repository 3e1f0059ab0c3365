package gateway

import (
	"fmt"
	"hash/crc32"
	"strconv"
	"time"

	"github.com/versity/versitygw/s3err"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/retry"
	"missingos/srv/s3state"
)

const (
	// lockFiles is the number of files over which the names are hashed. All nodes must agree on it.
	lockFiles   = 256
	lockPoll    = 5 * time.Millisecond
	maxLockPoll = 50 * time.Millisecond
)

// A lock keeps the requests of all nodes from replacing or removing a name. It is not on the object's own file, where
// every reader could hold it.
type lock struct {
	dir   uint64 // its inode number
	name  string
	file  file
	local chan struct{}
}

func (r *request) lock(dir file, name string) (*lock, error) {
	st, err := dir.stat("")
	if err != nil {
		return nil, err
	}
	index := int(crc32.ChecksumIEEE(fmt.Appendln(nil, st.Ino, name)) % lockFiles)
	l, timeout := &lock{dir: st.Ino, name: name, local: r.store.locks[index]}, time.After(lockTimeout)
	select {
	case l.local <- struct{}{}:
	case <-timeout:
		return nil, s3err.GetAPIError(s3err.ErrSlowDown)
	}
	err = r.asServer(func() error { return l.acquire(r.store.state.Path(s3state.Locks, strconv.Itoa(index)), timeout) })
	if err != nil {
		l.release()
		return nil, err
	}
	return l, nil
}

func (l *lock) acquire(path string, timeout <-chan time.Time) (err error) {
	if l.file, err = openPath(path, unix.O_CREAT|unix.O_NOFOLLOW); err != nil {
		return fmt.Errorf("lock: %v", err) // the errno must not be taken for the object's
	}
	return l.file.flock(timeout)
}

func (f file) flock(timeout <-chan time.Time) error {
	poll := retry.Backoff{First: lockPoll, Max: maxLockPoll, Factor: 1.125}
	for {
		if err := unix.Flock(f.fd(), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
			return err
		}
		select {
		case <-time.After(poll.Next()):
		case <-timeout:
			return s3err.GetAPIError(s3err.ErrSlowDown)
		}
	}
}

// confirm fails if the node has lost the lock, because it was paused or cut off.
func (l *lock) confirm() error {
	if _, err := unix.Pread(l.file.fd(), make([]byte, 1), 0); err != nil {
		return fmt.Errorf("lock: %v", err)
	}
	return nil
}

func (l *lock) release() {
	if l.file.File != nil {
		_ = unix.Flock(l.file.fd(), unix.LOCK_UN) // closing alone would release it a moment later
		l.file.Close()
	}
	<-l.local
}
