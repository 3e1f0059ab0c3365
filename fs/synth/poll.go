package synth

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// The kernel asks with POLL whether a file is ready, and again when it is woken. See docs/design/synthetic.md#poll.

// A Pollable is a stream whose reads can wait for ever. Other handles are always ready, like regular files.
type Pollable interface {
	// AwaitData returns true as soon as a read would not wait, also for the end of the file or an error. It loses
	// nothing, and no read runs meanwhile. With a ctx that has ended it tells what it knows, and starts nothing. If the
	// caller only looks, it may return false before ctx ends.
	AwaitData(ctx context.Context, onlyLooks bool) bool
}

// A duplexStream is read while it is written, and a write may wait for that. No other is polled during a write.
type duplexStream interface{ Duplex() }

// A PollIn is a POLL request, as in linux/fuse.h.
type PollIn struct {
	fuse.InHeader
	Fh, Kh        uint64
	Flags, Events uint32
}

const (
	pollSleeps = 1 // FUSE_POLL_SCHEDULE_NOTIFY

	readable = unix.EPOLLIN | unix.EPOLLRDNORM
	writable = unix.EPOLLOUT | unix.EPOLLWRNORM
	// goEvents are those for which Go's runtime registers every file that it opens.
	goEvents = unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLRDHUP | unix.EPOLLERR | unix.EPOLLHUP

	// pollRecordBit marks the records that have the kernel's number of a polled file. Node ids have IDBit, and the
	// numbers of handles neither.
	pollRecordBit = IDBit >> 1
)

// A poller is the state of polls on one open stream.
type poller struct {
	mu     sync.Mutex
	kh     uint64 // by which the kernel is woken; 0 if nobody has slept
	waiter *pollWaiter
	waited bool // the last waiter has found data, and no poll has said so
	calls  int  // that exclude a waiter
	// draining says that the last read was non-blocking and gave data.
	draining bool
	// ignoresFcntl says that only open(2) can make reads non-blocking. Go's runtime sets O_NONBLOCK on every file, and
	// its programs expect reads that block.
	ignoresFcntl bool
}

// An idlePoll has waited for pollWait, and found no data.
type idlePoll struct {
	thread uint32
	at     time.Time
}

// A pollWaiter is a goroutine in AwaitData.
type pollWaiter struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// ExpectPolls says that the kernel has never been refused a POLL on this connection.
func (s *Server) ExpectPolls() { s.polls.Store(true) }

// Poll answers a POLL of any file of the connection with the events that are ready.
func (s *Server) Poll(in *PollIn) uint32 {
	if !s.polls.Load() {
		s.ExpectPolls()
	}
	if in.NodeId&IDBit == 0 {
		return readable | writable
	}
	s.awaitResumed(nil, in.Fh)
	o, ok := s.handle(in.Fh)
	if !ok || !o.stream { // the read of a lost handle fails at once
		return readable | writable
	}
	if in.Events == goEvents && !o.nonBlocking {
		o.poll.mu.Lock()
		defer o.poll.mu.Unlock()
		o.poll.ignoresFcntl = true
		return readable | writable
	}
	var ready uint32
	if o.writes {
		ready = writable
	}
	h, ok := o.h.(Pollable)
	if !ok || o.flags&unix.O_WRONLY != 0 || in.Events&readable != 0 && s.hasData(o, h, in) {
		ready |= readable
	}
	return ready
}

// hasData gives a caller that does not sleep a moment for the cluster's answer, as a non-blocking read does. Its
// call may have many idle descriptors, so it does not wait again right after it has waited in vain.
func (s *Server) hasData(o *open, h Pollable, in *PollIn) bool {
	replays := o.replay != nil && o.replay.unread(in.Pid, o.key)
	ready, started := s.checkData(o, h, in, replays)
	if started == nil || in.Flags&pollSleeps != 0 {
		return ready
	}
	if last := s.idlePoll.Load(); last != nil && last.thread == in.Pid && time.Since(last.at) < pollWait {
		return false
	}
	select {
	case <-started.done:
	case <-time.After(pollWait):
		s.idlePoll.Store(&idlePoll{in.Pid, time.Now()})
	}
	o.poll.mu.Lock()
	defer o.poll.mu.Unlock()
	return o.poll.waited
}

// checkData starts a waiter unless there is data, or something is under way whose end will wake the kernel.
func (s *Server) checkData(o *open, h Pollable, in *PollIn, replays bool) (ready bool, started *pollWaiter) {
	p, sleeps := &o.poll, in.Flags&pollSleeps != 0
	p.mu.Lock()
	defer p.mu.Unlock()
	if sleeps && p.kh == 0 {
		p.kh = in.Kh
		s.records.Put(o.number|pollRecordBit, strconv.AppendUint(nil, p.kh, 10))
	}
	// Runtimes such as Go's and Tokio poll in the background, which is no request for data until a read has failed.
	background := p.draining && in.Events&unix.EPOLLRDHUP != 0
	if p.waited || replays || background {
		p.waited = false
		return true, nil
	}
	if p.waiter != nil || p.calls > 0 {
		return false, nil
	}
	if h.AwaitData(ended, true) {
		return true, nil
	}
	stopped, cancel := context.WithCancel(context.Background())
	w, header := &pollWaiter{cancel, make(chan struct{})}, in.InHeader
	p.waiter = w
	go func() {
		defer close(w.done)
		defer cancel()
		found := s.awaitData(stopped, o, h, &header, !sleeps)
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.waiter = nil; stopped.Err() == nil {
			p.waited = found
			s.kernel.wake(p.kh)
		}
	}()
	return false, w
}

// awaitData also returns true if a read would be refused.
func (s *Server) awaitData(stopped context.Context, o *open, h Pollable, caller *fuse.InHeader, onlyLooks bool) bool {
	op, done, refused := o.by.Context(nil, caller, 0)
	defer done()
	if refused != nil {
		return true
	}
	unblock, err := s.door.block("poll")
	if err != nil {
		return true
	}
	defer unblock()
	ctx, cancel := context.WithCancel(op)
	defer cancel()
	defer context.AfterFunc(stopped, cancel)()
	return h.AwaitData(ctx, onlyLooks) || op.Err() != nil
}

// pause ends the waiter, and lets no other start before resume.
func (p *poller) pause() {
	p.mu.Lock()
	p.calls++
	w := p.waiter
	if p.waited = false; w != nil {
		w.cancel()
	}
	p.mu.Unlock()
	if w != nil {
		<-w.done
	}
}

// resume makes those who sleep in a poll ask again.
func (p *poller) resume(kernel notifier, draining bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls--
	p.draining = draining
	kernel.wake(p.kh)
}

// readsAtOnce tells whether a read of a stream must not wait. flags are those that the descriptor has now.
func (s *Server) readsAtOnce(o *open, flags uint32) bool {
	o.poll.mu.Lock()
	defer o.poll.mu.Unlock()
	return flags&unix.O_NONBLOCK != 0 && (o.nonBlocking || s.polls.Load() && !o.poll.ignoresFcntl)
}

// wakePollers makes those who have slept in a poll since an earlier daemon ask this one.
func (s *Server) wakePollers(handles []savedHandle) {
	for _, h := range handles {
		s.kernel.wake(h.Polled)
	}
	for id, text := range s.records.All() {
		if id&(IDBit|pollRecordBit) == pollRecordBit {
			kh, _ := strconv.ParseUint(string(text), 10, 64) // or 0, which wakes nobody
			s.kernel.wake(kh)
		}
	}
}
