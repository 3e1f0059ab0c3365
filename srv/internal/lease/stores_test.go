package lease_test

import (
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/lease"
)

// read begins a read, and gives where its outcome will be.
func (c claimants) read(node dc.NodeID) chan error {
	outcome := make(chan error, 1)
	go func() {
		lease.BeforeRead(c.Context(), c.table, node, claimed)
		outcome <- nil
	}()
	synctest.Wait()
	return outcome
}

func (c claimants) leases(node dc.NodeID) bool {
	return c.conns[node].Grant(c.table.Seq(), claimed) == nil
}

func TestOtherNodesReadAFileWithPostponedStoresOnlyAfterARecall(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.leases(2)
		stores := c.claim(1, file.ClaimStores, false)
		c.want(stores, errWaiting)
		_, number := c.conns[2].Told()
		c.conns[2].Acknowledge(number)
		c.want(stores, nil)
		if c.leases(2) || !c.leases(1) {
			t.Error("only the holder should get a lease")
		}
		c.want(c.read(1), nil)
		read := c.read(2)
		c.want(read, errWaiting)
		c.conns[1].Release(c.recall(1))
		c.want(read, nil)
		if !c.leases(2) {
			t.Error("the reader gets no lease after the recall")
		}
	})
}

func TestOnlyALockWaitsForStoresThatCannotBePublished(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.claim(1, file.ClaimStores, false), nil)
		refuse := func() {
			answer := c.recall(1)
			answer.Modes = 0
			c.conns[1].Release(answer)
		}
		read := c.read(2)
		refuse()
		c.want(read, nil)
		locks := c.claim(2, file.ClaimLocks, false)
		refuse()
		c.want(locks, errWaiting)
		c.conns[1].Release(c.recall(1))
		c.want(locks, nil)
		c.want(c.claim(1, file.ClaimStores, false), dc.Again)
	})
}

func TestANewLeaderGrantsNeitherClaimWhileThoseOfItsPredecessorMayLast(t *testing.T) {
	for _, want := range []file.Claim{file.ClaimLocks, file.ClaimStores} {
		withClaimants(t, func(c claimants) {
			outcome := c.claim(2, want, false)
			c.want(outcome, errWaiting)
			c.pass(1, 2)
			c.want(outcome, nil)
		})
	}
}

func TestANodeThatFollowsTheCommitOfStoresDoesNotWaitForIt(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.claim(1, file.ClaimStores, false), nil)
		c.want(c.claim(2, file.ClaimCache, false), nil)
		go c.table.AfterChange(c.Context(), 1, claimed)
		cache := c.recall(2)
		c.want(c.read(2), nil)
		c.conns[2].Release(cache)
	})
}
