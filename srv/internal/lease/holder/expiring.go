package holder

import (
	"maps"
	"sync"
	"time"

	"missingos/srv/dc/leaseclock"
)

// renewAfter is the age at which the next use renews a lease. The kernel may keep a directory only while
// much of its lease is left.
const renewAfter = 400 * time.Millisecond

// maxAnswers bounds an [Expiring]; at the bound it is emptied.
const maxAnswers = 4096

// Expiring keeps answers under expiring leases. It checks no permissions: what all callers share must need no more than
// search permission, which the mount checks. The zero value is ready for use.
type Expiring[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]answer[V]
}

type answer[V any] struct {
	value        V
	renew, until time.Time
}

// Peek returns an answer and when it expires. The time is zero if there is none.
func (c *Expiring[K, V]) Peek(key K) (value V, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key]; leaseclock.Valid(e.until) {
		return e.value, e.until
	}
	return value, until
}

// Get returns the cached answer, or that of ask, which also gives the length of its lease. While one caller renews an
// answer, the others go on using it.
func (c *Expiring[K, V]) Get(key K, ask func() (V, time.Duration, error)) (V, time.Time, error) {
	c.mu.Lock()
	e, asked := c.entries[key], time.Now()
	valid, due := leaseclock.Valid(e.until), !asked.Before(e.renew)
	if valid && due {
		c.entries[key] = answer[V]{e.value, e.until, e.until}
	}
	c.mu.Unlock()
	if valid && !due {
		return e.value, e.until, nil
	}
	value, length, err := ask()
	if err != nil || length <= 0 {
		return value, time.Time{}, err
	}
	return value, c.Put(key, value, asked, length), nil
}

// Put keeps an answer by the clock rule, and returns when it expires. asked is a time before its question was sent, and
// length is for how long changes wait.
func (c *Expiring[K, V]) Put(key K, value V, asked time.Time, length time.Duration) (until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil || len(c.entries) >= maxAnswers {
		c.entries = map[K]answer[V]{}
	}
	until = asked.Add(leaseclock.Usable(length))
	c.entries[key] = answer[V]{value, asked.Add(renewAfter), until}
	return until
}

// Forget drops an answer.
func (c *Expiring[K, V]) Forget(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.entries, key)
}

// ForgetIf drops the answers that match.
func (c *Expiring[K, V]) ForgetIf(match func(V) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.entries, func(_ K, e answer[V]) bool { return match(e.value) })
}
