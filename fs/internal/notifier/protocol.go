package notifier

import (
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Argument, as the last one of dc-shim, makes it run [Main].
const Argument = "notify-kernel"

const (
	// version is that of the messages and the shared memory. dc-shim may have been replaced since the daemon started.
	version = 1

	// The child is started with these descriptors.
	daemonFD, memoryFD, wakeFD = 3, 4, 5

	// MaxSlots is how many inodes can be listed. Slots count from 1.
	MaxSlots       = 1 << 17
	maxConnections = 4096
)

// The operations of the daemon.
const (
	opAttach = "attach" // comes with a device
	opDetach = "detach"
	opExpire = "expire"
)

type request struct {
	Op         string
	Connection uint32
	ID         uint64   `json:",omitempty"`
	Dir        uint64   `json:",omitempty"`
	Names      [][]byte `json:",omitempty"`
}

// A reply is the child's greeting, or tells that an expiry has begun or ended.
type reply struct {
	Version int    `json:",omitempty"`
	ID      uint64 `json:",omitempty"`
	Thread  uint32 `json:",omitempty"` // that has begun it
	Sent    bool   `json:",omitempty"` // at its end
}

// memory is shared. Its times are those of leaseclock.Now.
type memory struct {
	connections [maxConnections]struct {
		deadline atomic.Int64 // when the child must invalidate the connection's inodes; 0: never
		guarded  atomic.Int64 // when it last began that, written once it has finished
	}
	used  atomic.Uint32 // no later slot has been written
	slots [MaxSlots + 1]struct {
		connection atomic.Uint64 // written first
		inode      atomic.Uint64 // 0: the slot is unused
	}
}

const memoryBytes = int(unsafe.Sizeof(memory{}))

func mapMemory(fd int) (_ *memory, mapped []byte, err error) {
	if mapped, err = unix.Mmap(fd, 0, memoryBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return nil, nil, err
	}
	return (*memory)(unsafe.Pointer(&mapped[0])), mapped, nil
}
