package client

import (
	"sync"
	"time"
)

// A latency follows how long calls of one kind take, as TCP does for its round trips (RFC 6298).
type latency struct {
	mu              sync.Mutex
	mean, deviation time.Duration
}

func (l *latency) add(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mean == 0 {
		l.mean, l.deviation = took, took/2
		return
	}
	l.deviation += ((took - l.mean).Abs() - l.deviation) / 4
	l.mean += (took - l.mean) / 8
}

// late is after how long a call is unusually slow, within bounds. It is twice the mean at least: calls that have been much alike leave no deviation.
func (l *latency) late(least, most time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(max(l.mean+max(l.mean, 4*l.deviation), least), most)
}
