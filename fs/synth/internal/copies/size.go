package copies

import (
	"math"
	"slices"
	"time"
)

const (
	// answerWait is after how long a thread is taken to have handled an answer, if no request of its own says so.
	answerWait = time.Second
	// maxAnswers bounds kernelSize.answers.
	maxAnswers = 64
	pageBytes  = 4096 // or a multiple of it
)

// A kernelSize tells whether the kernel has the size of an inode that it was last told.
//
// The thread that gets an answer applies it whenever it runs again, and only if nothing has changed the inode since it
// began its request (fuse_change_attributes). Of two answers that overlap, either can thus be the one that stays. A
// size is certain once a thread has come back from an answer that overlapped no other size.
type kernelSize struct {
	size    int64
	certain bool
	reached bool // a push has made it at least that large
	changed bool // since the last push began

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

// tell notes the answer to the request r.
func (k *kernelSize) tell(r Request, kind answerKind, size int64) {
	k.hear(r)
	k.add(r, kind, size)
}

func (k *kernelSize) add(r Request, kind answerKind, size int64) {
	a := sizeAnswer{kind: kind, thread: r.Thread, at: r.At, other: kind == growsSize || kind == hidden}
	a.proves = kind == setsSize || kind == growsSize && k.certain
	if size != k.size {
		k.size, k.certain, k.reached, k.changed = size, false, false, true
		for i := range k.answers {
			k.answers[i].other = true
		}
	}
	for i := range k.answers {
		earlier := &k.answers[i]
		a.proves, earlier.proves = a.proves && !earlier.other, earlier.proves && !earlier.other && !a.other
	}
	a.proves = a.proves && r.Unique >= k.lastReturn && a.at.Sub(k.overflowedAt) > answerWait
	if len(k.answers) == maxAnswers {
		k.answers, k.overflowedAt = k.answers[1:], a.at
	}
	k.answers = append(k.answers, a)
}

// hide is tell for an answer that the kernel is kept from applying.
func (k *kernelSize) hide(r Request, kind answerKind) {
	k.tell(r, hidden, k.size)
	k.answers[len(k.answers)-1].kind = kind
}

// hear notes any request about the inode, and tells whether the last one of its thread was a lookup.
func (k *kernelSize) hear(r Request) (lookedUp bool) {
	k.answers = slices.DeleteFunc(k.answers, func(a sizeAnswer) bool {
		own := a.thread == r.Thread
		if own {
			k.lastReturn, lookedUp = max(k.lastReturn, r.Unique), a.kind == mayBeUnused
		}
		done := own || r.At.Sub(a.at) > answerWait
		k.certain = k.certain || done && a.proves
		return done
	})
	return lookedUp
}

// dropped notes that the kernel will not apply the answer to any request that it has begun.
func (k *kernelSize) dropped(now time.Time) {
	k.tell(Request{Thread: math.MaxUint32, At: now}, hidden, k.size) // no thread comes back from it
}

// push notes that the kernel is about to forget the answers that are under way, also that to r, and to grow to size.
//
// It grows by the store of a last byte. That must not be the first of its page, which would then count as read.
func (k *kernelSize) push(r Request, size int64) (growTo int64) {
	k.add(r, hidden, size)
	k.changed = false
	if size%pageBytes == 1 {
		k.certain = false
		return size + 1
	}
	return size
}

// pushed notes the end of that. If the kernel has been told another size meanwhile, it may have either.
func (k *kernelSize) pushed(performed bool) {
	k.reached = performed && !k.changed
	k.certain = k.certain && k.reached
	for i := range k.answers {
		k.answers[i].proves = k.answers[i].proves && k.reached
	}
}

// willBeCertain tells whether the size is certain once the threads have come back.
func (k *kernelSize) willBeCertain() bool {
	return k.certain || slices.ContainsFunc(k.answers, func(a sizeAnswer) bool { return a.proves })
}

// beingEntered tells whether a thread has looked the inode up, and is about to ask for its attributes.
func (k *kernelSize) beingEntered() bool {
	return slices.ContainsFunc(k.answers, func(a sizeAnswer) bool { return a.kind == mayBeUnused })
}
