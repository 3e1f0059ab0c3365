package dbindex

// Mutexes is a set of LMDB's mutexes.
type Mutexes uint8

// The mutexes.
const (
	Readers Mutexes = 1 << iota
	Writer
)

// The first word of a robust mutex has its holder's thread id. That of any other is 1, or 2 if it has waiters.
const (
	mutexRobust  = 0x10    // in its kind
	mutexWaiters = 1 << 31 // FUTEX_WAITERS
	// mutexRemote is in no thread id. Without it, the kernel would free the mutex at the death of a waiter that has the
	// holder's id in another namespace.
	mutexRemote = 1 << 29
)

// WaitsForRemote tells whether a thread that passes value to futex(2) may wait for a holder on another connection.
func WaitsForRemote(value uint32) bool {
	return value == 2 || value&mutexRemote != 0 && value&mutexWaiters != 0
}

// Futexes gives the offsets of the words on which waiters sleep.
func (h *Header) Futexes() []int {
	mutexes, _ := h.layout()
	return mutexes
}

func (h *Header) robust(at int) bool { return h.word(at+mutexKindAt)&mutexRobust != 0 }

func (h *Header) where(is func(at int) bool) (set Mutexes) {
	for i, at := range h.Futexes() {
		if is(at) {
			set |= 1 << i
		}
	}
	return set
}

// Held gives the mutexes that a thread holds, on any connection.
func (h *Header) Held() Mutexes {
	return h.where(func(at int) bool { return h.word(at)&mutexOwnerThreads != 0 })
}

// HeldBy gives the robust mutexes whose holder has an id in its own namespace.
func (h *Header) HeldBy(thread uint32) Mutexes {
	return h.where(func(at int) bool { return h.robust(at) && h.word(at)&mutexOwnerThreads&^mutexRemote == thread })
}

// Awaited gives the mutexes for which a thread may be asleep.
func (h *Header) Awaited() Mutexes {
	return h.where(func(at int) bool { return h.word(at)&mutexWaiters != 0 || !h.robust(at) && h.word(at) > 1 })
}

// Adopt prepares the index for a connection whose threads hold own, while other connections hold remote. The release
// of the former wakes any waiters, and the latter are Awaited only if a thread of this connection tries them.
func (h *Header) Adopt(own, remote Mutexes) {
	for i, at := range h.Futexes() {
		word := h.word(at)
		switch mutex := Mutexes(1 << i); {
		case own&mutex != 0 && h.robust(at):
			word = word&^mutexRemote | mutexWaiters
		case own&mutex != 0:
			word = 2
		case remote&mutex != 0 && h.robust(at):
			word = word&^mutexWaiters | mutexRemote
		case remote&mutex != 0:
			word = 1
		}
		native.PutUint32(h[at:], word)
	}
}
