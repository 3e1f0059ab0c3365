// Package resumable carries the standard streams of a process in a task over sessions that may break, as they do when
// a daemon restarts (docs/design/slurm.md#restarts). Its users open the sessions. A dcctl of one release talks to that
// of another, so frames can only be added to.
package resumable

import (
	"bytes"
	"encoding/gob"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
)

const (
	// Timeout is how long both ends wait for a new session. No task outlives its daemon for that long.
	Timeout = 2 * dc.JobRestartLease

	packetBytes  = 48 * dc.KiB // a message of srun fits
	packetWindow = 32          // how many packets can be sent ahead of those that the other end has taken
)

// A Packet is a part of a process's input or output.
type Packet struct {
	Data   []byte
	Stderr bool
	Exited bool // the process has ended with Status
	Status int
}

// A frame is what the ends of a stream send each other, as a gob.
type frame struct {
	Taken  uint64 // how many packets the sender has taken
	Number uint64 // of Packet, from 0
	Packet *Packet
	HangUp bool
}

// A Stream delivers each packet once and in order, over connections that may break at any byte. It keeps a packet
// until the other end has taken it, and sends all that it keeps on each new connection. Connections may overlap.
type Stream struct {
	mu           sync.Mutex
	changed      sync.Cond
	kept, inbox  []*Packet
	acked, taken uint64 // the numbers of kept[0] and inbox[0]
	connections  int
	hungUp       bool  // by this end
	err          error // why the stream has ended; io.EOF if the other end has hung up
}

// New returns one end of a stream.
func New() *Stream {
	s := &Stream{}
	s.changed.L = &s.mu
	return s
}

func (s *Stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// End keeps the first cause. What has arrived can still be taken.
func (s *Stream) End(cause error) {
	s.update(func() {
		if s.err == nil {
			s.err = cause
		}
	})
}

// HangUp ends the other end, after what has been put.
func (s *Stream) HangUp() { s.update(func() { s.hungUp = true }) }

// HangUpOn ends the other end of a new connection, for a stream that its own process has left.
func HangUpOn(conn io.Writer) error { return gob.NewEncoder(conn).Encode(frame{HangUp: true}) }

// State tells whether a connection is in use, and whether the stream has ended.
func (s *Stream) State() (connected, ended bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.connections > 0, s.err != nil
}

// Put waits while the window is full.
func (s *Stream) Put(p *Packet) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.kept) == packetWindow && s.err == nil {
		s.changed.Wait()
	}
	if s.err != nil {
		return io.ErrClosedPipe
	}
	s.kept = append(s.kept, p)
	s.changed.Broadcast()
	return nil
}

// Take waits for the next packet.
func (s *Stream) Take() (*Packet, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.inbox) == 0 && s.err == nil {
		s.changed.Wait()
	}
	if len(s.inbox) == 0 {
		return nil, s.err
	}
	p := s.inbox[0]
	s.inbox, s.taken = slices.Delete(s.inbox, 0, 1), s.taken+1
	s.changed.Broadcast()
	return p, nil
}

// Carry uses a connection until it fails. The caller then closes it. Reading never waits for Take, so a broken
// connection is noticed while nobody wants the output.
func (s *Stream) Carry(in io.Reader, out io.Writer) error {
	failed, over := make(chan error, 2), false
	s.update(func() { s.connections++ })
	defer s.update(func() { s.connections, over = s.connections-1, true })
	go func() {
		var err error
		for from := gob.NewDecoder(in); err == nil; {
			var f frame
			if err = from.Decode(&f); err == nil {
				err = s.accept(f)
			}
		}
		failed <- err
	}()
	go func() {
		var next, told uint64
		for to := gob.NewEncoder(out); ; {
			f, ok := s.nextFrame(next, told, &over)
			if !ok {
				return
			}
			if err := to.Encode(&f); err != nil {
				failed <- err
				return
			} else if f.HangUp {
				return
			}
			if told = f.Taken; f.Packet != nil {
				next = f.Number + 1
			}
		}
	}()
	return <-failed
}

// nextFrame waits for news for a connection that has sent the packets below next, and told as its last Taken.
func (s *Stream) nextFrame(next, told uint64, over *bool) (_ frame, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ; !*over; s.changed.Wait() {
		switch next = max(next, s.acked); {
		case next-s.acked < uint64(len(s.kept)):
			return frame{Taken: s.taken, Number: next, Packet: s.kept[next-s.acked]}, true
		case s.hungUp || s.taken-told >= packetWindow/2:
			return frame{Taken: s.taken, HangUp: s.hungUp}, true
		}
	}
	return frame{}, false
}

func (s *Stream) accept(f frame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.changed.Broadcast()
	due := s.taken + uint64(len(s.inbox))
	if f.Taken > s.acked+uint64(len(s.kept)) || f.Number > due || f.Number >= s.taken+packetWindow {
		s.err = errors.New("the link has a packet out of order")
		return s.err
	}
	if f.Taken > s.acked {
		s.kept, s.acked = slices.Delete(s.kept, 0, int(f.Taken-s.acked)), f.Taken
	}
	if f.Packet != nil && f.Number == due {
		s.inbox = append(s.inbox, f.Packet)
	}
	if f.HangUp && s.err == nil {
		s.err = io.EOF
	}
	return nil
}

// A Writer sends standard input or output, or else standard error.
type Writer struct {
	To     *Stream
	Stderr bool
}

func (w Writer) Write(b []byte) (n int, _ error) {
	for part := range slices.Chunk(b, packetBytes) {
		if err := w.To.Put(&Packet{Data: bytes.Clone(part), Stderr: w.Stderr}); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// A Reader reads standard input or output, and passes standard error on.
type Reader struct {
	From   *Stream
	Stderr io.Writer
	Exited func(status int) error // gives the error that follows the last output; without it that is io.EOF
	unread []byte
	err    error
}

func (r *Reader) Read(b []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		switch p, err := r.From.Take(); {
		case err != nil:
			r.err = err
		case p.Exited && r.Exited != nil:
			r.err = r.Exited(p.Status)
		case p.Exited:
			r.err = io.EOF
		case p.Stderr:
			_, _ = r.Stderr.Write(p.Data)
		default:
			r.unread = p.Data
		}
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, r.err
}

// EndIfAbandoned ends a stream that has had no connection for some time. It counts ticks, so the time for which the
// task is frozen is left out.
func (s *Stream) EndIfAbandoned(timeout time.Duration, cause error) {
	for alone := time.Duration(0); alone < timeout; alone += time.Second {
		time.Sleep(time.Second)
		if connected, ended := s.State(); ended {
			return
		} else if connected {
			alone = 0
		}
	}
	s.End(cause)
}
