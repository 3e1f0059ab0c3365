package sharedquota

import (
	"context"
	"sync"
	"sync/atomic"

	"missingos/srv/dc"
)

const (
	// steps is into how many parts a quota is divided. A group accepts one part before it asks the others again.
	steps = 100
	// maxAccounts bounds the tables or topics that a Meter remembers. At the bound it forgets all.
	maxAccounts = 4096
)

// A Meter belongs to one leader of one group. The zero value is ready, and it is safe for concurrent use.
type Meter struct {
	mu       sync.Mutex
	accounts map[uint64]*account
}

// A Write is a command that is about to be proposed.
type Write struct {
	ID          uint64 // of the table or topic
	QuotaBytes  uint64
	OwnBytes    uint64 // what this group holds
	GrowthBytes uint64 // the most that the command can add
}

type account struct {
	surveys atomic.Uint64 // how many have begun
	turn    chan struct{} // holds a token while the rest is in use

	survey                  uint64 // the last that has succeeded
	quota, elsewhere, spent uint64
}

// Elsewhere returns how many bytes the other groups hold, from memory or by calling survey. Near the quota the answer
// is never older than the call, so that a write finds the space that a deletion in another group has freed. The error
// is dc.Unavailable.
func (m *Meter) Elsewhere(ctx context.Context, w Write, survey func() (uint64, error)) (uint64, error) {
	a := m.account(w.ID)
	before := a.surveys.Load()
	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
		return 0, unavailable(ctx.Err())
	}
	step := w.QuotaBytes / steps
	near := w.OwnBytes+a.elsewhere+w.GrowthBytes+step > w.QuotaBytes
	if a.survey <= before && (near || a.quota != w.QuotaBytes || a.spent+w.GrowthBytes > step) {
		number := a.surveys.Add(1)
		elsewhere, err := survey()
		if err != nil && dc.KindOf(err) == dc.NotFound { // it was dropped, which the command is to find out
			return a.elsewhere, nil
		} else if err != nil {
			return 0, unavailable(err)
		}
		a.survey, a.quota, a.elsewhere, a.spent = number, w.QuotaBytes, elsewhere, 0
	}
	a.spent += w.GrowthBytes
	return a.elsewhere, nil
}

func (m *Meter) account(id uint64) *account {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.accounts[id] == nil {
		if m.accounts == nil || len(m.accounts) == maxAccounts {
			m.accounts = map[uint64]*account{}
		}
		m.accounts[id] = &account{turn: make(chan struct{}, 1)}
	}
	return m.accounts[id]
}

func unavailable(err error) error {
	return dc.Errorf(dc.Unavailable, "", "", "the quota cannot be checked without all groups that share it: %v", err)
}
