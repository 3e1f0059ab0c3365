package data_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// These tests run both halves of locking with their real times, on a virtual clock.

func wholeFile(ino file.Ino) file.Lock {
	return file.Lock{Ino: ino, Owner: 1, End: file.LockEnd, Exclusive: true}
}

func is(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestHoldersAndWaitersOutliveLeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx, l := datatest.New(t, 3), t.Context(), wholeFile(7)
		is(t, c.Client(1).Lock(ctx, l, false), nil)
		got := make(chan error, 1)
		go func() { got <- c.Client(2).Lock(ctx, l, true) }()
		for range 3 {
			time.Sleep(2 * file.LockIdle) // the third node's session ends, and another begins
			c.Meta.Resign()
			time.Sleep(3 * time.Second)
			c.Meta.Lead()
			is(t, c.Client(3).Lock(ctx, l, false), dc.Again)
		}
		if len(got) > 0 {
			t.Fatalf("the wait ended: %v", <-got)
		}
		is(t, c.Client(1).Unlock(ctx, l), nil)
		is(t, <-got, nil)
		c.Client(2).Close()
		is(t, c.Client(3).Lock(ctx, l, false), nil)
	})
}

func TestAHolderThatIsCutOffWritesNothingAfterItsSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 2)
		l, holder := wholeFile(create(t, c, "f").Ino), c.Client(2)
		is(t, holder.Lock(t.Context(), l, false), nil)
		c.Deafen(2, true)
		time.Sleep(file.LockTTL - time.Second)
		ctx, _ := holder.UnderLocks(t.Context(), l.Ino)
		wrote := make(chan error, 1)
		go func() {
			_, err := holder.Commit(ctx, file.Commit{Ino: l.Ino, Inline: []byte("late")})
			wrote <- err
		}()
		is(t, c.Client(1).Lock(t.Context(), l, true), nil)
		if _, lost := holder.UnderLocks(t.Context(), l.Ino); !lost || holder.Holds(l) {
			t.Error("two nodes hold the lock")
		}
		c.Deafen(2, false)
		is(t, <-wrote, dc.Stale)
		is(t, holder.Lock(t.Context(), l, false), dc.Again)
	})
}

func TestAMountHoldsNoMoreThanItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := datatest.New(t, 1).Client(1), t.Context()
		for i := range file.MaxLocks {
			is(t, d.Lock(ctx, wholeFile(file.Ino(10+i)), false), nil)
		}
		is(t, d.Lock(ctx, wholeFile(7), false), dc.NoSpace)
		is(t, d.Unlock(ctx, file.Lock{Ino: 10, Owner: 1, Start: 5, End: 6}), dc.NoSpace)
		is(t, d.Unlock(ctx, wholeFile(10)), nil)
		is(t, d.Lock(ctx, wholeFile(7), false), nil)
	})
}

// unreliable delivers some requests about locks after their senders gave up, and loses or delays the answers to others.
func unreliable(late *sync.WaitGroup) datatest.Between {
	return func(ctx context.Context, request any, deliver func(context.Context) error) error {
		switch request.(type) {
		case *dcpb.DataLockRequest, *dcpb.DataKeepLocksRequest:
		default:
			return deliver(ctx)
		}
		switch rand.N(12) {
		case 0:
			late.Go(func() {
				time.Sleep(rand.N(time.Second))
				_ = deliver(context.WithoutCancel(ctx))
			})
		case 1:
			_ = deliver(ctx)
		case 2:
			defer time.Sleep(rand.N(300 * time.Millisecond))
			fallthrough
		default:
			return deliver(ctx)
		}
		return dc.Errorf(dc.Unavailable, "call", "", "no answer")
	}
}

func TestLocksExcludeWhateverHappensToMessages(t *testing.T) {
	t.Run("all the time", func(t *testing.T) {
		locksExclude(t, 10*time.Minute, func() time.Duration { return rand.N(100 * time.Millisecond) }, 200*time.Millisecond)
	})
	t.Run("in bursts, which are delegated", func(t *testing.T) {
		locksExclude(t, 20*time.Minute, func() time.Duration {
			if rand.N(40) == 0 {
				return rand.N(8 * time.Second)
			}
			return rand.N(5 * time.Millisecond)
		}, 10*time.Millisecond)
	})
}

// locksExclude has processes of three nodes take locks and hold them for up to hold.
func locksExclude(t *testing.T, lasts time.Duration, pause func() time.Duration, hold time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		var late, workers sync.WaitGroup
		t.Cleanup(late.Wait)
		c := datatest.New(t, 3, datatest.Through(unreliable(&late)))
		var inside [2]atomic.Int64 // of each file: one for a reader, writer for a writer
		var grants atomic.Int64
		const writer = 100
		end := time.Now().Add(lasts)
		for w := range 6 {
			d := c.Client(dc.NodeID(w%3 + 1))
			workers.Go(func() {
				for ; time.Now().Before(end); time.Sleep(pause()) {
					i := rand.N(len(inside))
					l := file.Lock{Ino: file.Ino(10 + i), Owner: uint64(w), End: file.LockEnd, Flock: i == 0}
					for range 1 + rand.N(2) { // the second may be a conversion
						l.Exclusive = rand.N(2) == 0
						ctx, cancel := context.WithTimeout(t.Context(), rand.N(time.Second))
						err := d.Lock(ctx, l, rand.N(2) == 0)
						cancel()
						if err != nil {
							break
						}
						grants.Add(1)
						mine := int64(1)
						if l.Exclusive {
							mine = writer
						}
						if inside[i].Add(mine) > writer {
							t.Errorf("%+v is granted beside another", l)
						}
						time.Sleep(rand.N(hold))
						inside[i].Add(-mine)
					}
					if _, lost := d.UnderLocks(t.Context(), l.Ino); lost {
						t.Error("locks were lost")
					}
					if d.Holds(l) {
						ctx, cancel := context.WithTimeout(t.Context(), rand.N(time.Second))
						_ = d.Unlock(ctx, l)
						cancel()
					}
				}
			})
		}
		for time.Until(end) > time.Minute { // the last leader has time to be left with something
			time.Sleep(rand.N(5 * time.Second))
			c.Meta.Resign()
			c.Meta.Lead()
		}
		workers.Wait()
		time.Sleep(file.LockIdle / 2)
		if left, err := c.Client(1).Locks(t.Context()); err != nil || len(left) > 0 || grants.Load() < 1000 {
			t.Errorf("after %d grants the leader is left with %+v, %v", grants.Load(), left, err)
		}
	})
}

func TestADowngradeThatIsNotAnsweredHasHappened(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := datatest.New(t, 2), wholeFile(7)
		is(t, c.Client(2).Lock(t.Context(), l, false), nil)
		c.Deafen(2, true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		l.Exclusive = false
		is(t, c.Client(2).Lock(ctx, l, false), nil)
		c.Deafen(2, false)
		is(t, c.Client(1).Lock(t.Context(), l, true), nil)
	})
}

func TestAMountLosesOnlyTheLocksThatANewLeaderRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const kept, refused = 7, 8
		guard := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if q, ok := request.(*dcpb.DataKeepLocksRequest); ok && len(q.Held) == 2 {
				q.Refused = []uint64{refused}
			}
			return deliver(ctx)
		}
		c, ctx := datatest.New(t, 3, datatest.Through(guard)), t.Context()
		is(t, c.Client(1).Lock(ctx, wholeFile(kept), false), nil)
		is(t, c.Client(1).Lock(ctx, wholeFile(refused), false), nil)
		c.Meta.Resign()
		c.Meta.Lead()
		is(t, c.Client(2).Lock(ctx, wholeFile(refused), true), nil)
		is(t, c.Client(2).Lock(ctx, wholeFile(kept), false), dc.Again)
		for _, ino := range []file.Ino{kept, refused} {
			if _, lost := c.Client(1).UnderLocks(ctx, ino); lost != (ino == refused) {
				t.Errorf("file %d: lost is %v", ino, lost)
			}
		}
	})
}
