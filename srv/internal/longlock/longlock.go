// Package longlock has a mutex for the few locks that are held across a call to another node or a timeout.
//
// Virtual time (testing/synctest) does not advance while a goroutine waits for a sync.Mutex, so the holder's timeout
// would never end. It does advance during a wait for this one.
package longlock

import "sync"

// A Mutex is unlocked when it is zero. Goroutines get it in the order in which they asked.
type Mutex struct {
	mu      sync.Mutex
	held    bool
	waiting []chan struct{}
}

// Lock waits for the mutex.
func (m *Mutex) Lock() {
	m.mu.Lock()
	if !m.held {
		m.held = true
		m.mu.Unlock()
		return
	}
	turn := make(chan struct{})
	m.waiting = append(m.waiting, turn)
	m.mu.Unlock()
	<-turn
}

// Unlock passes the mutex to the goroutine that has waited longest.
func (m *Mutex) Unlock() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.held = len(m.waiting) > 0; m.held {
		close(m.waiting[0])
		m.waiting = m.waiting[1:]
	}
}
