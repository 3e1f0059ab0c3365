package sim

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The first word of a robust mutex, from linux/futex.h.
const (
	futexWaiters   = 1 << 31
	futexOwnerDied = 1 << 30
	futexOwner     = futexOwnerDied - 1
)

// neverWoken is the status of a wait that the simulation has ended.
const neverWoken = fuse.Status(unix.ETIMEDOUT)

var native = binary.NativeEndian

// A sleeper waits on a futex, which belongs to one kernel's inode.
type sleeper struct {
	off   int64
	woken chan struct{}
}

// futexWait sleeps if the word at off has a value. It asks every second whether to give up.
func (d *descriptor) futexWait(off int64, value uint32, giveUp func() bool) fuse.Status {
	word, st := d.touch(off, true)
	if !st.Ok() || native.Uint32(word) != value {
		return st
	}
	s := &sleeper{off, make(chan struct{})}
	d.sleepers = append(d.sleepers, s)
	for slices.Contains(d.sleepers, s) {
		if giveUp() {
			d.sleepers = slices.DeleteFunc(d.sleepers, func(o *sleeper) bool { return o == s })
			return neverWoken
		}
		d.mu.Unlock()
		select {
		case <-s.woken:
		case <-time.After(time.Second):
		}
		d.mu.Lock()
	}
	return fuse.OK
}

// futexWake wakes the first sleepers of a word. It needs the word's page, as get_futex_key does.
func (d *descriptor) futexWake(off int64, most int) fuse.Status {
	if _, st := d.touch(off, d.flags != unix.O_RDONLY); !st.Ok() {
		return st
	}
	d.sleepers = slices.DeleteFunc(d.sleepers, func(s *sleeper) bool {
		if s.off != off || most == 0 {
			return false
		}
		most--
		close(s.woken)
		return true
	})
	return fuse.OK
}

// lockMutex is glibc's pthread_mutex_lock for a robust mutex.
func (d *descriptor) lockMutex(off int64, thread uint32, giveUp func() bool) (ownerDied bool, _ fuse.Status) {
	for waiters := uint32(0); ; waiters = futexWaiters {
		word, st := d.touch(off, true)
		if !st.Ok() {
			return false, st
		}
		was := native.Uint32(word)
		if was == 0 || was&futexOwnerDied != 0 {
			native.PutUint32(word, thread|waiters|was&futexWaiters)
			return was != 0, fuse.OK
		}
		native.PutUint32(word, was|futexWaiters)
		if st := d.futexWait(off, was|futexWaiters, giveUp); !st.Ok() {
			return false, st
		}
	}
}

// unlockMutex is pthread_mutex_unlock, or handle_futex_death for a thread that has died.
func (d *descriptor) unlockMutex(off int64, thread uint32, died bool) fuse.Status {
	word, st := d.touch(off, true)
	if !st.Ok() {
		return st
	}
	was, next := native.Uint32(word), uint32(0)
	if was&futexOwner != thread {
		return fuse.EPERM
	}
	if died {
		next = was&futexWaiters | futexOwnerDied
	}
	native.PutUint32(word, next)
	if was&futexWaiters == 0 {
		return fuse.OK
	}
	return d.futexWake(off, 1)
}
