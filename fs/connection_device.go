package fs

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
)

// A longCacher lets the kernel keep some answers for minutes. datafs.FS is one, and describes the method.
type longCacher interface {
	AttachDevice(settings *fuse.InitIn, device servedDevice)
}

// servedDevice is what that needs of a connection.
type servedDevice = interface {
	Clone() (int, error)
	Serves(request uint64) bool
	OldestRequest(dir uint64, except []uint32) uint64
}

// Clone returns a new descriptor of the connection. Requests that were read from another do not depend on it.
func (c *connection) Clone() (clone int, err error) {
	if closed := c.raw.Control(func(fd uintptr) { clone, err = cloneOf(int(fd)) }); closed != nil {
		return 0, closed
	}
	return clone, err
}

// Serves tells whether the answer to a request has not been sent yet.
func (c *connection) Serves(request uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, pending := c.pending[request]
	return pending
}

// OldestRequest identifies the oldest request that is being served and whose thread may hold the lock of a directory,
// apart from those of some threads. It returns 0 if there is none.
func (c *connection) OldestRequest(dir uint64, except []uint32) (oldest uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for unique, p := range c.pending {
		if p.mayHoldLock(dir) && (oldest == 0 || unique < oldest) && !slices.Contains(except, p.thread) {
			oldest = unique
		}
	}
	return oldest
}

// mayHoldLock is true for requests on the directory, and for those of calls that lock several directories.
func (p pendingRequest) mayHoldLock(dir uint64) bool {
	const opRmdir, opRename, opRename2 = 11, 12, 45
	several := p.opcode == opRmdir || p.opcode == opRename || p.opcode == opRename2
	return p.node == dir || several && p.node&synth.IDBit == 0
}
