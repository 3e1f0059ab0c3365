// Package handover holds what a daemon leaves to its successor on the same machine (docs/design/restart.md): a [State]
// after a planned restart, and a [Table] after any end.
package handover

import (
	"encoding/json"
	"maps"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/strict"
)

// A State is a set of named values and descriptors, each of which can be taken once. Its methods may be called
// concurrently. The nil State has nothing to take, and is settled.
type State struct {
	mu          sync.Mutex
	values      map[string]json.RawMessage
	descriptors map[string]int
	resuming    int
	settled     chan struct{}
}

// New returns an empty State, for which started must be called once all that will resume something has begun to.
func New() (_ *State, started func()) {
	s := &State{values: map[string]json.RawMessage{}, descriptors: map[string]int{}, settled: make(chan struct{})}
	return s, s.Resuming()
}

// Marshal encodes a value as JSON. It refuses a string that is not UTF-8, which JSON would change; use []byte.
func Marshal[T any](value T) (json.RawMessage, error) {
	return strict.Marshal(value)
}

// Put stores a value. A later release must be able to decode it, or must use another name.
func Put[T any](s *State, name string, value T) error {
	text, err := Marshal(value)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values[name] = text
	return nil
}

// Take removes a value. It returns false if there is none, or if it cannot be decoded.
func Take[T any](s *State, name string) (value T, ok bool) {
	if s == nil {
		return value, false
	}
	s.mu.Lock()
	text, ok := s.values[name]
	delete(s.values, name)
	s.mu.Unlock()
	ok = ok && json.Unmarshal(text, &value) == nil
	return value, ok
}

// PutDescriptor stores a descriptor, which is then the State's to close.
func (s *State) PutDescriptor(name string, fd int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old, ok := s.descriptors[name]; ok {
		_ = unix.Close(old)
	}
	s.descriptors[name] = fd
}

// TakeDescriptor removes a descriptor, which is then the caller's to close.
func (s *State) TakeDescriptor(name string) (fd int, ok bool) {
	if s == nil {
		return 0, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	fd, ok = s.descriptors[name]
	delete(s.descriptors, name)
	return fd, ok
}

// TakeDescriptors removes all descriptors.
func (s *State) TakeDescriptors() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := maps.Clone(s.descriptors)
	clear(s.descriptors)
	return all
}

// Encode returns the values for [State.Decode].
func (s *State) Encode() ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return json.Marshal(s.values)
}

// Decode adds the values of another State.
func (s *State) Decode(text []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return json.Unmarshal(text, &s.values)
}

// Resuming keeps the State from being settled until done is called.
func (s *State) Resuming() (done func()) {
	if s == nil {
		return func() {}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resuming < 0 {
		return func() {}
	}
	s.resuming++
	return sync.OnceFunc(s.resumed)
}

func (s *State) resumed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resuming--; s.resuming > 0 {
		return
	}
	s.resuming = -1
	for _, fd := range s.descriptors {
		_ = unix.Close(fd)
	}
	clear(s.descriptors)
	clear(s.values)
	close(s.settled)
}

// Settled is closed when every open file has been resumed or given up. What was kept for an open file and has not been
// claimed by then, such as the lock of a task that has ended meanwhile, must be released.
func (s *State) Settled() <-chan struct{} {
	if s == nil {
		done := make(chan struct{})
		close(done)
		return done
	}
	return s.settled
}
