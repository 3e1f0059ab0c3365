package data_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
)

// eachLockTest runs a test with both ways to learn whether a lock is held. Node 2 has the shared lock held.
func eachLockTest(
	t *testing.T, test func(t *testing.T, c *datatest.Cluster, held file.Lock, isHeld func(dc.NodeID) bool),
) {
	wanted, held := wholeFile(7), file.Lock{Ino: 7, Owner: 2}
	for name, look := range map[string]func(*testing.T, *client.Data) (bool, error){
		"try": func(t *testing.T, d *client.Data) (bool, error) {
			if err := d.Lock(t.Context(), wanted, false); !errors.Is(err, dc.Again) {
				return false, err
			}
			return true, nil
		},
		"ask": func(t *testing.T, d *client.Data) (bool, error) {
			_, found, err := d.Conflict(t.Context(), wanted)
			return found, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := datatest.New(t, 3)
				is(t, c.Client(2).Lock(t.Context(), held, false), nil)
				time.Sleep(3 * file.LockRenew / 2)
				test(t, c, held, func(node dc.NodeID) bool {
					found, err := look(t, c.Client(node))
					is(t, err, nil)
					return found
				})
			})
		})
	}
}

func TestNoLockIsHeldForADeadHolder(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *datatest.Cluster, file.Lock){
		"crash": func(_ *testing.T, c *datatest.Cluster, _ file.Lock) {
			c.Deafen(2, true)
			c.Client(2).Close()
			c.Reconnect(2)
			c.Deafen(2, false)
		},
		"pause": func(_ *testing.T, c *datatest.Cluster, _ file.Lock) { c.Oversleep(2, file.LockTTL) },
		"reboot after a planned stop": func(t *testing.T, c *datatest.Cluster, _ file.Lock) {
			next, _ := handover.New()
			is(t, errors.Join(c.Client(2).PrepareRestart(t.Context()), c.Client(2).Suspend(t.Context(), next)), nil)
			c.Client(2).Close()
			c.Reconnect(2)
		},
		"slow release": func(t *testing.T, c *datatest.Cluster, held file.Lock) {
			c.Client(2).SetLockHolders(func(file.Lock, time.Duration) bool { return true })
			time.AfterFunc(5*time.Second, func() { _ = c.Client(2).Unlock(t.Context(), held) })
		},
	} {
		for _, successor := range []dc.NodeID{2, 3} {
			t.Run(name+" "+successor.String(), func(t *testing.T) {
				eachLockTest(t, func(t *testing.T, c *datatest.Cluster, held file.Lock, isHeld func(dc.NodeID) bool) {
					first := c.Files(2)
					defer func() { _ = first.Stop(t.Context()) }()
					end(t, c, held)
					if isHeld(successor) {
						t.Error("the lock is held")
					}
				})
			})
		}
	}
}

func TestALockOfANodeThatIsCutOffIsHeldOnlyIfItReturns(t *testing.T) {
	eachLockTest(t, func(t *testing.T, c *datatest.Cluster, held file.Lock, isHeld func(dc.NodeID) bool) {
		if began := time.Now(); !isHeld(3) || !isHeld(2) || time.Since(began) > 0 {
			t.Error("a live holder's lock is not held at once")
		}
		c.Deafen(2, true)
		time.AfterFunc(file.LockTTL/2, func() { c.Deafen(2, false) })
		if !isHeld(3) {
			t.Error("a short cut has ended the lock")
		}
		c.Deafen(2, true)
		if isHeld(3) || c.Client(2).Holds(held) {
			t.Error("the lock has outlived a long cut")
		}
	})
}

func TestALockCallFailsIfAnEndedHolderNeverReleases(t *testing.T) {
	eachLockTest(t, func(t *testing.T, c *datatest.Cluster, held file.Lock, _ func(dc.NodeID) bool) {
		c.Client(2).SetLockHolders(func(file.Lock, time.Duration) bool { return true })
		is(t, c.Client(3).Lock(t.Context(), wholeFile(held.Ino), false), dc.Unavailable)
	})
}
