package lock

import (
	"container/heap"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// A lease is overdue from its deadline until its expiry is applied, which takes long if many end at once. A request
// that concerns such a lease has it ended next, and waits for that. To leave its keys out instead would be wrong,
// because a new leader gives every lease its full time again.

// hurryLocked tells whether a lease of the queue is overdue, and then makes it the next to end.
func (k *keyLeases) hurryLocked(e *leaseExpiry) bool {
	if !e.awaited && (e.deadline.After(time.Now()) || k.wasPausedLocked()) {
		return false
	}
	e.awaited, e.deadline = true, time.Time{}
	heap.Fix(&k.queue, e.index)
	chans.Wake(k.woken)
	return true
}

// hurry returns what is closed at the end of a lease; nil if it is not overdue.
func (k *keyLeases) hurry(id int64, serial uint64) <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	if e := k.ending[id]; e != nil && e.serial == serial {
		return e.ended
	}
	if e := k.bySerial[serial]; e != nil && k.hurryLocked(e) {
		return e.ended
	}
	return nil
}

func (k *keyLeases) anyOverdue() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.ending) > 0 || len(k.queue) > 0 && !k.queue[0].deadline.After(time.Now())
}

func (k *keyLeases) overdue() (all []*leaseExpiry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, e := range k.ending {
		all = append(all, e)
	}
	now := time.Now()
	var visit func(i int)
	visit = func(i int) {
		if i < len(k.queue) && !k.queue[i].deadline.After(now) {
			all = append(all, k.queue[i])
			visit(2*i + 1)
			visit(2*i + 2)
		}
	}
	visit(0)
	return all
}

// A leaseUse is what a request has to do with leases.
type leaseUse struct {
	ids   []int64
	paths []string               // of files
	has   func(path string) bool // selects further files; may be nil
	all   bool
}

// awaitOverdue returns when the overdue leases that concern a request have ended. use is called only if any is overdue.
func (t *term) awaitOverdue(ctx context.Context, use func() leaseUse) error {
	if !t.keyLeases.anyOverdue() {
		return nil
	}
	var ends []<-chan struct{}
	err := t.replica.Local(func(rd storage.Reader) error {
		ends = t.keyLeases.hurryFor(rd, use())
		return nil
	})
	for _, ended := range ends {
		select {
		case <-ended:
		case <-t.over:
		case <-ctx.Done():
			return dc.Errorf(dc.KindOf(ctx.Err()), opLease, "", "waiting for the end of a lease: %w", ctx.Err())
		}
	}
	return err
}

func (k *keyLeases) hurryFor(rd storage.Reader, use leaseUse) (ends []<-chan struct{}) {
	hurry := func(id int64, serial uint64) {
		if ended := k.hurry(id, serial); ended != nil {
			ends = append(ends, ended)
		}
	}
	for _, path := range use.paths {
		if lock.CheckPath("", path) == nil {
			use.ids = append(use.ids, lock.Stat(rd, path).GetLease())
		}
	}
	for _, id := range use.ids {
		if l := lock.Lease(rd, id); l != nil {
			hurry(l.Id, l.Serial)
		}
	}
	if use.has == nil && !use.all {
		return ends
	}
	for _, e := range k.overdue() {
		if use.all || slices.ContainsFunc(e.leasedPaths(rd), use.has) {
			hurry(e.id, e.serial)
		}
	}
	return ends
}

// leasedPaths is read once, since no request gives an overdue lease more keys.
func (e *leaseExpiry) leasedPaths(rd storage.Reader) []string {
	paths := e.paths.Load()
	if paths == nil {
		paths = new(lock.LeasedPaths(rd, e.id))
		e.paths.Store(paths)
	}
	return *paths
}

func leaseUseOfCalls(c *command.KeyCalls) (use leaseUse) {
	var ranges []command.KeyAccess
	for _, call := range c.Calls {
		for o := range call.Op.All() {
			if id := o.RequestPut.GetLease(); id != 0 {
				use.ids = append(use.ids, id)
			}
		}
		for a := range call.Op.Accesses() {
			if len(a.End) > 0 {
				ranges = append(ranges, a)
			} else {
				use.paths = append(use.paths, lock.KeyPath(c.Dir, a.Key))
			}
		}
	}
	if len(ranges) > 0 {
		use.has = func(path string) bool {
			dir, key := lock.KeyOfPath(path)
			has := func(a command.KeyAccess) bool { return command.KeyInRange(key, a.Key, a.End) }
			return dir == c.Dir && slices.ContainsFunc(ranges, has)
		}
	}
	return use
}

// awaitOverdue is the term's, for a request that has not been admitted yet.
func (s *Service) awaitOverdue(ctx context.Context, h *dcpb.Header, use func() leaseUse) error {
	if t := s.leaders.Of(dc.GroupID(h.GetGroup())); t != nil {
		return t.awaitOverdue(ctx, use)
	}
	return nil
}

func leaseUseOfFiles[P string | []byte](paths ...P) (use leaseUse) {
	for _, path := range paths[:min(len(paths), dc.MaxConvoy)] {
		use.paths = append(use.paths, string(path))
	}
	return use
}

func leaseUseOfDir(dir string) leaseUse {
	return leaseUse{has: func(path string) bool {
		parent, _ := lock.KeyOfPath(path)
		return parent == dir
	}}
}

// leaseUseOfChange is for system calls. A write detaches a key from its lease, and so would keep an expired value.
func leaseUseOfChange(op any) (use leaseUse) {
	switch op := op.(type) {
	case *command.LockCreate:
		return leaseUseOfFiles(op.Path)
	case *command.LockPut:
		return leaseUseOfFiles(op.Path)
	case *command.LockSetAttr:
		return leaseUseOfFiles(op.Path)
	case *command.LockRename:
		return leaseUseOfFiles(op.From, op.To)
	case *command.LockRemove:
		if op.Dir {
			return leaseUseOfDir(op.Path)
		}
		return leaseUseOfFiles(op.Path)
	case *command.LockBatch:
		for _, c := range op.Changes {
			if c.Put != nil {
				use.paths = append(use.paths, c.Put.Path)
			}
		}
	}
	return use
}

func leaseUseOfTxns(txns ...*command.LockTxn) (use leaseUse) {
	for _, x := range txns {
		for _, c := range x.Conditions {
			use.paths = append(use.paths, c.Path)
		}
		for _, o := range slices.Concat(x.Then, x.Otherwise) {
			use.paths = append(use.paths, o.Path)
		}
	}
	return use
}
