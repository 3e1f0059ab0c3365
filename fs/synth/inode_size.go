package synth

import (
	"math"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

const (
	// answerWait is after how long a thread is taken to have handled an answer, if no request of its own says so.
	answerWait = time.Second
	// maxAnswers bounds kernelSize.answers.
	maxAnswers = 64
)

// A kernelSize tells whether the kernel has the size of an inode that it was last told.
//
// The thread that gets an answer applies it whenever it runs again, and only if nothing has changed the inode since it
// began its request (fuse_change_attributes). Of two answers that overlap, either can thus be the one that stays. A
// size is certain once a thread has come back from an answer that overlapped no other size.
type kernelSize struct {
	size    int64
	certain bool

	answers      []sizeAnswer // whose threads have not come back, oldest first
	lastReturn   uint64       // the latest request with which one has
	overflowedAt time.Time
}

type sizeAnswer struct {
	kind   answerKind
	thread uint32
	at     time.Time
	other  bool // it has another size, or none
	proves bool // the size is certain when its thread comes back
}

type answerKind uint8

const (
	setsSize    answerKind = iota
	mayBeUnused            // of a lookup, which the kernel repeats if the name had another inode
	growsSize              // of a write
	hidden                 // it sets no size, but keeps those that overlap it from doing so
)

// tell notes the answer to the request h.
func (k *kernelSize) tell(h *fuse.InHeader, kind answerKind, size int64) {
	k.hear(h)
	a := sizeAnswer{kind: kind, thread: h.Pid, at: time.Now(), other: kind == growsSize || kind == hidden}
	a.proves = kind == setsSize || kind == growsSize && k.certain
	if size != k.size {
		k.size, k.certain = size, false
		for i := range k.answers {
			k.answers[i].other = true
		}
	}
	for i := range k.answers {
		earlier := &k.answers[i]
		a.proves, earlier.proves = a.proves && !earlier.other, earlier.proves && !earlier.other && !a.other
	}
	a.proves = a.proves && h.Unique >= k.lastReturn && a.at.Sub(k.overflowedAt) > answerWait
	if len(k.answers) == maxAnswers {
		k.answers, k.overflowedAt = k.answers[1:], a.at
	}
	k.answers = append(k.answers, a)
}

// hide is tell for an answer that the kernel is kept from applying.
func (k *kernelSize) hide(h *fuse.InHeader, kind answerKind) {
	k.tell(h, hidden, k.size)
	k.answers[len(k.answers)-1].kind = kind
}

// hear notes any request about the inode, and tells whether the last one of its thread was a lookup.
func (k *kernelSize) hear(h *fuse.InHeader) (lookedUp bool) {
	k.answers = slices.DeleteFunc(k.answers, func(a sizeAnswer) bool {
		own := a.thread == h.Pid
		if own {
			k.lastReturn, lookedUp = max(k.lastReturn, h.Unique), a.kind == mayBeUnused
		}
		done := own || time.Since(a.at) > answerWait
		k.certain = k.certain || done && a.proves
		return done
	})
	return lookedUp
}

// dropped notes that the kernel will not apply the answer to any request that it has begun.
func (k *kernelSize) dropped() {
	k.tell(&fuse.InHeader{Caller: fuse.Caller{Pid: math.MaxUint32}}, hidden, k.size) // no thread comes back from it
}

// beingEntered tells whether a thread has looked the inode up, and is about to ask for its attributes.
func (k *kernelSize) beingEntered() bool {
	return slices.ContainsFunc(k.answers, func(a sizeAnswer) bool { return a.kind == mayBeUnused })
}
