package lockfs

import (
	"cmp"
	"context"
	"sync"

	"missingos/fs/locktable"
	"missingos/fs/synth"
	"missingos/fs/valuefile"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// A handle is one open file.
type handle struct {
	*valuefile.Handle
	store   Store
	path    string
	created dc.Revision       // of the file that was opened
	key     bool              // it is in a key space
	keep    *client.LockLease // of an ephemeral file; nil otherwise
	sight   *sight            // of the file's node
	turn    chan struct{}     // holds a token while no lock call is under way

	mu     sync.Mutex
	leases map[uint64]*client.LockLease
	last   locktable.Lock // that was granted
	dead   error          // a lease was lost: the answer to everything from then on
}

var (
	_ synth.Reader  = (*handle)(nil)
	_ synth.Writer  = (*handle)(nil)
	_ synth.Flusher = (*handle)(nil)
	_ synth.Locker  = (*handle)(nil)
	_ synth.Asker   = (*handle)(nil)
)

func newHandle(s Store, path string) *handle {
	h := &handle{store: s, path: path, turn: make(chan struct{}, 1), leases: map[uint64]*client.LockLease{}}
	h.turn <- struct{}{}
	return h
}

// usable fails for ever once a lease of the handle was lost.
func (h *handle) usable() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.dead != nil {
		return h.dead
	}
	if h.keep != nil {
		h.dead = h.keep.Err()
	}
	for _, x := range h.leases {
		if err := x.Err(); err != nil {
			h.dead = err
		}
	}
	return h.dead
}

// guard is a lock that the handle holds; writes through it depend on it.
func (h *handle) guard() *client.LockLease {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, x := range h.leases {
		return x
	}
	return nil
}

func (h *handle) begun(ctx context.Context) error {
	select {
	case <-h.turn:
		return nil
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "lock", h.path, "%w", ctx.Err())
	}
}

func (h *handle) done() { h.turn <- struct{}{} }

// Read fails once a lease was lost, also if that happened while the value was on its way.
func (h *handle) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	if err := h.usable(); err != nil {
		return 0, err
	}
	n, err := h.Handle.Read(ctx, dst, off)
	return n, cmp.Or(err, h.usable())
}

// Content fails as Read does.
func (h *handle) Content(ctx context.Context) ([]byte, error) {
	content, err := h.Handle.Content(ctx)
	return content, cmp.Or(h.usable(), err)
}

// Flush also tells close(2) of a lost lock.
func (h *handle) Flush(ctx context.Context) error { return cmp.Or(h.Handle.Flush(ctx), h.usable()) }

// Lock is flock(2), or fcntl(2) for the whole file. A caller that has the lock in the other mode converts it.
func (h *handle) Lock(ctx context.Context, owner uint64, exclusive, wait bool) error {
	if err := h.begun(ctx); err != nil {
		return err
	}
	defer h.done()
	if err := h.usable(); err != nil {
		return err
	}
	h.mu.Lock()
	x := h.leases[owner]
	h.mu.Unlock()
	who, _ := dc.PrincipalOf(ctx)
	l := locktable.Lock{End: locktable.End, Exclusive: exclusive, Owner: owner, PID: who.PID}
	if x != nil {
		// A conversion that is interrupted gives the lock up, so only one that has to queue may be.
		err := x.Convert(context.WithoutCancel(ctx), exclusive, false)
		if wait && err != nil && dc.KindOf(err) == dc.Again {
			err = x.Convert(ctx, exclusive, true)
		}
		if err == nil {
			h.mu.Lock()
			h.last = l
			h.mu.Unlock()
		} else if dc.KindOf(err) != dc.Again {
			h.forget(owner, x)
		}
		return err
	}
	x, err := h.store.Acquire(ctx, h.path, exclusive, wait)
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.leases[owner], h.last = x, l
	h.mu.Unlock()
	return nil
}

// InTheWay is F_GETLK: a holder, anywhere in the cluster, that the caller would have to wait for. A process of another node has no number
// here and is shown as 0, so that it is not taken for a process of this one.
func (h *handle) InTheWay(ctx context.Context, owner uint64, exclusive bool) (synth.Held, bool, error) {
	if err := h.usable(); err != nil {
		return synth.Held{}, false, err
	}
	h.mu.Lock()
	own := h.leases[owner]
	h.mu.Unlock()
	holders, err := h.store.Holders(ctx, h.path)
	if err != nil {
		return synth.Held{}, false, err
	}
	here := h.store.Standing().Session
	for _, x := range holders {
		if x.Path != h.path || own != nil && own.Is(x) || !exclusive && !x.Exclusive {
			continue
		}
		held := synth.Held{Exclusive: x.Exclusive}
		if x.Session == here {
			held.PID = x.PID
		}
		return held, true, nil
	}
	return synth.Held{}, false, nil
}

func (h *handle) forget(owner uint64, x *client.LockLease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.leases[owner] == x {
		delete(h.leases, owner)
		if err := x.Err(); err != nil && h.dead == nil {
			h.dead = err
		}
	}
}

// Unlock gives the lock up; nothing held is fine. It returns when the next caller may have it.
func (h *handle) Unlock(ctx context.Context, owner uint64) error {
	if err := h.usable(); err != nil {
		return err
	}
	h.mu.Lock()
	x := h.leases[owner]
	delete(h.leases, owner)
	h.mu.Unlock()
	if x == nil {
		return nil
	}
	return x.Release(ctx)
}

// Release gives up what is left, in the background.
func (h *handle) Release() {
	h.Handle.Release()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, x := range h.leases {
		x.Abandon()
	}
	h.leases = nil
	if h.keep != nil {
		h.keep.Abandon()
	}
}
