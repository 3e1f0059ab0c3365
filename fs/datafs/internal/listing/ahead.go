package listing

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc/file"
)

const (
	missSlots = 256
	missesFor = time.Second            // then the count of a directory begins anew
	missPages = 8                      // that are listed ahead at most
	aheadFor  = 100 * time.Millisecond // a page waits for changes of all that is in it, which the look-up need not
)

// Missed counts, for the directories in use, the names that had to be asked of the leader.
type Missed struct {
	mu    sync.Mutex
	slots [missSlots]missedIn
}

type missedIn struct {
	dir    file.Ino
	since  time.Time
	misses uint
	after  string // the last name listed
	done   bool   // nothing more is to be listed; also while a page is
}

// ListAhead lists a page of a directory in which names keep being missed, so that the service knows the next ones:
// those that are there, and once it has seen all, those that are not, which every creation asks for first. A page costs
// several look-ups, so there is one for the 2nd miss, the 4th, the 8th and so on: a directory that is huge, or whose
// lease other nodes keep ending, costs a few pages a second.
func (m *Missed) ListAhead(ctx context.Context, node *service.Node, dir file.Ino, name string) {
	if _, left := node.LeasedName(dir, name); left > 0 {
		return
	}
	if _, left := node.Leased(dir); left <= 0 { // nothing would be kept
		return
	}
	s := &m.slots[dir%missSlots]
	m.mu.Lock()
	if s.dir != dir || time.Since(s.since) > missesFor {
		*s = missedIn{dir: dir, since: time.Now()}
	}
	s.misses++
	due := !s.done && s.misses > 1 && bits.OnesCount(s.misses) == 1 && s.misses <= 1<<missPages
	s.done = s.done || due
	began := *s
	m.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, aheadFor)
	defer cancel()
	page, err := node.List(ctx, dir, began.after, dirPage)
	if err != nil || len(page) < dirPage { // the look-up finds out by itself what is wrong
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.dir == dir && s.since.Equal(began.since) {
		s.after, s.done = page[dirPage-1].Name, false
	}
}
