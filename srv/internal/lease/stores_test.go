package lease_test

import (
	"context"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// ask is claim for a claim that has its own method.
func (c claimants) ask(node dc.NodeID, claim func(context.Context, dc.NodeID, file.Ino) (uint64, error)) chan error {
	outcome := make(chan error, 1)
	go func() {
		_, err := claim(c.Context(), node, claimed)
		outcome <- err
	}()
	synctest.Wait()
	return outcome
}

func (c claimants) read(node dc.NodeID) chan error {
	return c.ask(node, func(ctx context.Context, node dc.NodeID, ino file.Ino) (uint64, error) {
		c.table.BeforeRead(ctx, node, ino)
		return 0, nil
	})
}

func (c claimants) leases(node dc.NodeID) bool {
	return c.conns[node].Grant(c.table.Seq(), claimed) == nil
}

func TestOtherNodesReadAFileWithPostponedStoresOnlyAfterARecall(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.leases(2)
		stores := c.ask(1, c.conns[1].ClaimStores)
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
		c.want(c.ask(1, c.conns[1].ClaimStores), nil)
		refuse := func() {
			answer := c.recall(1)
			answer.Modes = 0
			c.conns[1].Release(answer)
		}
		read := c.read(2)
		refuse()
		c.want(read, nil)
		locks := c.ask(2, c.conns[2].ClaimLocks)
		refuse()
		c.want(locks, errWaiting)
		c.conns[1].Release(c.recall(1))
		c.want(locks, nil)
		c.want(c.ask(1, c.conns[1].ClaimStores), dc.Again)
	})
}

func TestALockAtANewLeaderWaitsForTheStoresThatItsPredecessorKnewOf(t *testing.T) {
	withClaimants(t, func(c claimants) {
		locks := c.ask(2, c.conns[2].ClaimLocks)
		c.want(c.claim(1, file.ClaimBuffer, true), nil)
		c.pass(1, 2)
		c.want(locks, errWaiting)
		again := c.claim(1, file.ClaimBuffer, false) // as a busy writer does before it has answered
		c.conns[1].Release(c.recall(1))
		c.want(locks, nil)
		c.want(again, nil)
	})
}

func TestANodeThatFollowsTheCommitOfStoresDoesNotWaitForIt(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.ask(1, c.conns[1].ClaimStores), nil)
		c.want(c.claim(2, file.ClaimCache, false), nil)
		go c.table.AfterChange(c.Context(), 1, claimed)
		cache := c.recall(2)
		c.want(c.read(2), nil)
		c.conns[2].Release(cache)
	})
}
