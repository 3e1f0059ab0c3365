package shim

import "time"

// A timeLimit counts the time for which a task has run and was not suspended. The zero value is no limit.
type timeLimit struct {
	C     <-chan time.Time // nil while it does not count
	left  time.Duration
	since time.Time
}

func (l *timeLimit) suspend(suspended bool) {
	switch {
	case suspended && l.C != nil:
		l.C, l.left = nil, max(1, l.left-time.Since(l.since))
	case !suspended && l.C == nil && l.left > 0:
		l.C, l.since = time.After(l.left), time.Now()
	}
}
