package slurm

import (
	"bytes"
	"encoding/gob"
	"errors"
	"io"
	"slices"
	"sync"

	"missingos/srv/dc"
)

const (
	packetBytes  = 48 * dc.KiB // a message with chunkBytes fits
	packetWindow = 32          // how many packets can be sent ahead of those that the other end has taken
)

// A packet is a part of a helper's input or output.
type packet struct {
	Data   []byte
	Stderr bool
	Exited bool // the helper has ended with Status
	Status int
}

// A frame is what the ends of a stream send each other, as a gob.
type frame struct {
	Taken  uint64 // how many packets the sender has taken
	Number uint64 // of Packet, from 0
	Packet *packet
	HangUp bool
}

// A stream delivers each packet once and in order, over connections that may break at any byte. It keeps a packet
// until the other end has taken it, and sends all that it keeps on each new connection. Connections may overlap.
type stream struct {
	mu           sync.Mutex
	changed      sync.Cond
	kept, inbox  []*packet
	acked, taken uint64 // the numbers of kept[0] and inbox[0]
	connections  int
	hungUp       bool  // by this end
	err          error // why the stream has ended; io.EOF if the other end has hung up
}

func newStream() *stream {
	s := &stream{}
	s.changed.L = &s.mu
	return s
}

func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// end keeps the first cause. What has arrived can still be taken.
func (s *stream) end(cause error) {
	s.update(func() {
		if s.err == nil {
			s.err = cause
		}
	})
}

// hangUp ends the other end, after what has been put.
func (s *stream) hangUp() { s.update(func() { s.hungUp = true }) }

func (s *stream) state() (connected, ended bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.connections > 0, s.err != nil
}

func (s *stream) put(p *packet) error {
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

func (s *stream) take() (*packet, error) {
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

// carry uses a connection until it fails. The caller then closes it. Reading never waits for take, so a broken
// connection is noticed while nobody wants the output.
func (s *stream) carry(in io.Reader, out io.Writer) error {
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
func (s *stream) nextFrame(next, told uint64, over *bool) (_ frame, ok bool) {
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

func (s *stream) accept(f frame) error {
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

type streamWriter struct {
	to     *stream
	stderr bool
}

func (w streamWriter) Write(b []byte) (n int, _ error) {
	for part := range slices.Chunk(b, packetBytes) {
		if err := w.to.put(&packet{Data: bytes.Clone(part), Stderr: w.stderr}); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}

// A streamReader ends as a link does.
type streamReader struct {
	from   *stream
	stderr io.Writer
	unread []byte
	err    error
}

func (r *streamReader) Read(b []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		switch p, err := r.from.take(); {
		case err != nil:
			r.err = err
		case p.Exited:
			r.err = helperEnd(p.Status)
		case p.Stderr:
			_, _ = r.stderr.Write(p.Data)
		default:
			r.unread = p.Data
		}
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, r.err
}
