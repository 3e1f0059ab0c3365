package gateway

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// A createFile is an open .dc/create. The mount runs its commands as the user who has opened it.
type createFile struct {
	file
	key    createKey
	opened time.Time
}

// A createKey is a directory of one mount, with all the ids of a user.
type createKey struct {
	mount, device, inode uint64
	uid, gid             int
	groups               string
}

// createFiles keeps those files open for the next requests, since opening and closing one takes ten FUSE requests.
// Each serves one request at a time, as the kernel would make its writes wait for each other.
type createFiles struct {
	mu     sync.Mutex
	idle   []createFile
	expiry *time.Timer // nil unless it is running
}

// open must be called with the ids of u, and with a directory that u has reached in this request.
func (c *createFiles) open(dir file, u s3state.User) (f createFile, err error) {
	var st unix.Statx_t
	err = unix.Statx(dir.fd(), "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_INO|unix.STATX_MNT_ID, &st)
	if err != nil {
		return f, err
	}
	key := createKey{st.Mnt_id, unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino, u.UID, u.GID, fmt.Sprint(u.Groups)}
	if f, ok := c.take(key); ok {
		return f, nil
	}
	f = createFile{key: key, opened: time.Now()}
	f.file, err = dir.open(".dc/create", unix.O_WRONLY)
	return f, err
}

func (c *createFiles) take(key createKey) (createFile, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, f := range slices.Backward(c.idle) {
		if f.key == key && time.Since(f.opened) < createFileLifetime {
			c.idle = slices.Delete(c.idle, i, i+1)
			return f, true
		}
	}
	return createFile{}, false
}

// release ends the use of a file, whose write has returned err.
func (c *createFiles) release(f createFile, err error) {
	if err != nil || !c.keep(f) {
		f.Close()
	}
}

func (c *createFiles) keep(f createFile) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == maxRequests {
		return false
	}
	if c.expiry == nil {
		c.expiry = time.AfterFunc(createFileLifetime, c.closeIdle)
	}
	c.idle = append(c.idle, f)
	return true
}

func (c *createFiles) closeIdle() {
	c.mu.Lock()
	idle := c.idle
	if c.expiry != nil {
		c.expiry.Stop()
	}
	c.idle, c.expiry = nil, nil
	c.mu.Unlock()
	for _, f := range idle {
		f.Close()
	}
}
