package data_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// counted is a cluster of two that counts the requests about locks.
func counted(t *testing.T) (*datatest.Cluster, *atomic.Int64) {
	var n atomic.Int64
	return datatest.New(t, 2, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.DataLockRequest); ok {
			n.Add(1)
		}
		return deliver(ctx)
	})), &n
}

// keepLocking takes l and gives it up, so often that its file is delegated.
func keepLocking(t *testing.T, d *client.Data, l file.Lock) {
	t.Helper()
	for range 500 {
		is(t, d.Lock(t.Context(), l, false), nil)
		is(t, d.Unlock(t.Context(), l), nil)
	}
}

func TestLocksThatOneNodeKeepsTakingAreNotAskedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, asked := counted(t)
		keepLocking(t, c.Client(2), wholeFile(7))
		if n := asked.Load(); n > 20 {
			t.Errorf("500 locks took %d requests", n)
		}
		time.Sleep(2*file.DelegationIdle + time.Millisecond)
		before := asked.Load()
		if time.Sleep(time.Minute); asked.Load() != before {
			t.Errorf("%d requests while idle", asked.Load()-before)
		}
	})
}

func TestOthersSeeWhatIsHeldUnderADelegationAtOnce(t *testing.T) {
	l := file.Lock{Ino: 7, Owner: 1, Start: 5, End: 9, Exclusive: true}
	looks := map[string]func(*testing.T, *client.Data) (held bool){
		"try": func(t *testing.T, d *client.Data) bool { return d.Lock(t.Context(), wholeFile(7), false) != nil },
		"ask": func(t *testing.T, d *client.Data) bool {
			in, found, err := d.Conflict(t.Context(), file.Lock{Ino: 7, Owner: 2, End: file.LockEnd})
			is(t, err, nil)
			return found && in.Start == l.Start
		},
		"list": func(t *testing.T, d *client.Data) bool {
			all, err := d.Locks(t.Context())
			is(t, err, nil)
			return len(all) > 0
		},
	}
	for name, look := range looks {
		for _, held := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := datatest.New(t, 2)
					time.Sleep(time.Second) // a new leader tells no paths at first
					if keepLocking(t, c.Client(2), wholeFile(7)); held {
						is(t, c.Client(2).Lock(t.Context(), l, false), nil)
					}
					began := time.Now()
					if name != "try" && look(t, c.Client(2)) != held {
						t.Errorf("its own node does not see held = %t", held)
					}
					if got := look(t, c.Client(1)); got != held || time.Since(began) > 0 {
						t.Errorf("held: %t after %s, want %t at once", got, time.Since(began), held)
					}
				})
			})
		}
	}
}

func TestProcessesOfADelegateExcludeAndWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, first, second := datatest.New(t, 1).Client(1), wholeFile(7), wholeFile(7)
		second.Owner++
		keepLocking(t, d, first)
		is(t, d.Lock(t.Context(), first, false), nil)
		is(t, d.Lock(t.Context(), second, false), dc.Again)
		got := make(chan error, 1)
		go func() { got <- d.Lock(t.Context(), second, true) }()
		if synctest.Wait(); len(got) > 0 {
			t.Fatalf("the wait ended: %v", <-got)
		}
		is(t, d.Unlock(t.Context(), first), nil)
		is(t, <-got, nil)
	})
}

func TestWhatADelegateTookIsNotGivenAwayByANewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := datatest.New(t, 2), wholeFile(7)
		keepLocking(t, c.Client(2), l)
		c.Meta.Resign()
		is(t, c.Client(2).Lock(t.Context(), l, false), nil)
		c.Meta.Lead()
		is(t, c.Client(1).Lock(t.Context(), l, false), dc.Again)
		is(t, c.Client(2).Unlock(t.Context(), l), nil)
		is(t, c.Client(1).Lock(t.Context(), l, false), nil)
	})
}

func TestADelegateThatIsCutOffEndsBeforeItsSuccessorBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := datatest.New(t, 2), wholeFile(7)
		keepLocking(t, c.Client(2), l)
		c.Deafen(2, true)
		is(t, c.Client(2).Lock(t.Context(), l, false), nil)
		is(t, c.Client(1).Lock(t.Context(), l, false), nil)
		if _, lost := c.Client(2).UnderLocks(t.Context(), l.Ino); !lost || c.Client(2).Holds(l) {
			t.Error("two nodes hold the lock")
		}
		c.Deafen(2, false)
		is(t, c.Client(2).Lock(t.Context(), l, false), dc.Again)
	})
}

// Each asks for the file that was delegated to the other, who has not heard of that and so listens for no recall.
func TestDelegationsWhoseAnswersWereLostDoNotWaitForEachOther(t *testing.T) {
	for range 200 { // which file a mount tells of first is chance
		synctest.Test(t, func(t *testing.T) {
			var lost sync.Map
			c := datatest.New(t, 2, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
				err := deliver(ctx)
				if q, ok := request.(*dcpb.DataLockRequest); ok && q.Delegable {
					if _, before := lost.LoadOrStore(q.Lock.Ino, true); !before {
						<-ctx.Done()
						return errLost
					}
				}
				return err
			}))
			shared := func(ino file.Ino) file.Lock { return file.Lock{Ino: ino, Owner: 1, End: file.LockEnd} }
			for i := range 4 * 7 { // one less than has a mount ask for the delegation
				d, l := c.Client(dc.NodeID(1+i%2)), shared(file.Ino(7+i/2%2))
				is(t, errors.Join(d.Lock(t.Context(), l, false), d.Unlock(t.Context(), l)), nil)
			}
			var all errgroup.Group
			for i, ino := range []file.Ino{7, 8, 8, 7} {
				all.Go(func() error { return c.Client(dc.NodeID(1+i%2)).Lock(t.Context(), shared(ino), false) })
				time.Sleep(time.Duration(i%2) * time.Millisecond)
			}
			is(t, all.Wait(), nil)
		})
	}
}
