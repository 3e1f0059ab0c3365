package lease_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/lease"
)

const claimed file.Ino = 7

// claimants are nodes 1 and 2 at a table that has just begun to lead.
type claimants struct {
	*testing.T
	table *lease.Table
	conns map[dc.NodeID]*lease.Conn
}

func withClaimants(t *testing.T, test func(c claimants)) {
	synctest.Test(t, func(t *testing.T) {
		c := claimants{t, lease.New(0), map[dc.NodeID]*lease.Conn{}}
		c.table.Lead()
		defer c.table.Resign()
		c.connect(1, 0)
		c.connect(2, 0)
		test(c)
	})
}

func (c claimants) connect(node dc.NodeID, replaces uint64) {
	conn, err := c.table.Connect(uint64(node), replaces, nil)
	if err != nil {
		c.Fatal(err)
	}
	c.conns[node] = conn
}

// pass lets the time of one lease go by, in which some nodes renew theirs.
func (c claimants) pass(renewing ...dc.NodeID) {
	for range 3 {
		for _, node := range renewing {
			c.conns[node].Renew()
		}
		time.Sleep(lease.TTL / 2)
	}
	synctest.Wait()
}

// claim begins a claim, and gives where its outcome will be.
func (c claimants) claim(node dc.NodeID, want file.Claim, reclaim bool) chan error {
	outcome, conn := make(chan error, 1), c.conns[node]
	go func() {
		serial, err := conn.Claim(c.Context(), node, claimed, want, reclaim)
		if err == nil && serial == 0 {
			err = dc.Stale
		}
		outcome <- err
	}()
	synctest.Wait()
	return outcome
}

// errWaiting stands for a claim that has no outcome yet.
var errWaiting = errors.New("waiting")

func (c claimants) want(outcome chan error, want error) {
	c.Helper()
	synctest.Wait()
	got := errWaiting
	if len(outcome) > 0 {
		got = <-outcome
	}
	if !errors.Is(got, want) {
		c.Fatalf("got %v, want %v", got, want)
	}
}

// recall is the one recall that a node is to be sent.
func (c claimants) recall(node dc.NodeID) lease.Recall {
	c.Helper()
	synctest.Wait()
	recalls := c.conns[node].Recalls()
	if len(recalls) != 1 {
		c.Fatalf("recalls: %v, want one", recalls)
	}
	return recalls[0]
}

func TestANewLeaderHearsOfRunningProgramsBeforeItLetsAnybodyWrite(t *testing.T) {
	withClaimants(t, func(c claimants) {
		writer := c.claim(2, file.ClaimWrite, false)
		c.want(writer, errWaiting)
		c.want(c.claim(1, file.ClaimExec, true), nil)
		c.pass(1, 2)
		kept := c.recall(1)
		kept.Modes = 0
		c.conns[1].Release(kept)
		c.want(writer, dc.TextBusy)
	})
}

func TestALateReclaimRecallsAWriterUntilItGivesUp(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.claim(2, file.ClaimWrite, false), nil)
		c.want(c.claim(1, file.ClaimExec, true), nil)
		kept := c.recall(2)
		kept.Modes = 0
		c.conns[2].Release(kept)
		c.conns[2].Release(c.recall(2))
		if more := c.conns[2].Recalls(); len(more) > 0 {
			t.Errorf("the writer has given up its claim, and is sent %v", more)
		}
	})
}

func TestClaimsEndWithTheirNode(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.claim(1, file.ClaimExec|file.ClaimBuffer, false), nil)
		writer := c.claim(2, file.ClaimWrite|file.ClaimBuffer, false)
		c.want(writer, errWaiting)
		c.pass(2)
		c.want(writer, nil)
		c.want(c.claim(1, file.ClaimCache, false), dc.Stale)
	})
}

func TestARecallOutlastsAConnectionAndAGrantThatCrossesItsAnswer(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.claim(1, file.ClaimBuffer, false), nil)
		writer := c.claim(2, file.ClaimBuffer, false)
		c.recall(1)
		c.connect(1, c.conns[1].ID)
		old := c.recall(1)
		c.want(c.claim(1, file.ClaimBuffer, true), nil) // to publish
		c.conns[1].Release(old)
		c.want(writer, errWaiting)
		c.conns[1].Release(c.recall(1))
		c.want(writer, nil)
	})
}

func TestClaimsEndWhenTheirSlotMoves(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		c.want(c.claim(1, file.ClaimExec, false), nil)
		if err := c.table.Revoke(c.Context(), func(file.Ino) bool { return true }); err != nil {
			c.Fatal(err)
		}
		if r := c.recall(1); !r.Moved || r.Modes != file.ClaimExec {
			c.Errorf("the holder is told %+v", r)
		}
		c.want(c.claim(2, file.ClaimWrite, false), nil)
	})
}

// A node answers a recall only after it has published, so a request that it makes in order to publish must not queue
// behind the request that waits for that answer.
func TestANodeThatHasToPublishDoesNotQueueBehindThoseWhoWaitForIt(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.connect(3, 0)
		c.pass(1, 2, 3)
		c.want(c.claim(3, file.ClaimBuffer, false), nil)
		write := c.claim(1, file.ClaimBuffer, false)
		c.claim(2, file.ClaimBuffer, false)
		publish := c.claim(1, file.ClaimBuffer, true)
		for _, r := range c.conns[3].Recalls() {
			c.conns[3].Release(r)
		}
		c.want(write, nil)
		c.want(publish, nil)
	})
}

func TestNoFurtherNodeBuffersWritesDuringATruncation(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		end := lease.QueueTruncation(c.Context(), c.table, 1, claimed)
		c.want(c.claim(2, file.ClaimCache, false), nil)
		writer := c.claim(2, file.ClaimBuffer, true)
		c.want(writer, errWaiting)
		end()
		c.want(writer, nil)
		defer lease.QueueTruncation(c.Context(), c.table, 1, claimed)()
		c.want(c.claim(2, file.ClaimBuffer, true), nil)
	})
}

// A busy holder asks for its claim again before it has answered the recall.
func TestABusyHolderGetsItsClaimBackOnlyAfterThoseWhoRecallIt(t *testing.T) {
	change := func(want file.Claim) func(claimants) chan error {
		return func(c claimants) chan error {
			outcome := make(chan error, 1)
			go func() { outcome <- c.table.BeforeChange(c.Context(), 1, claimed, want) }()
			return outcome
		}
	}
	claim := func(reclaim bool) func(claimants) chan error {
		return func(c claimants) chan error { return c.claim(1, file.ClaimBuffer, reclaim) }
	}
	for name, tt := range map[string]struct {
		held   file.Claim
		recall func(claimants) chan error
	}{
		"a change":                  {file.ClaimBuffer, change(file.ClaimBuffer)},
		"a truncation of a program": {file.ClaimExec, change(file.ClaimBuffer | file.ClaimWrite)},
		"a claim":                   {file.ClaimBuffer, claim(false)},
		"a reclaim":                 {file.ClaimBuffer, claim(true)},
	} {
		t.Run(name, func(t *testing.T) {
			withClaimants(t, func(c claimants) {
				c.pass(1, 2)
				c.want(c.claim(2, tt.held, false), nil)
				outcome := tt.recall(c)
				recall := c.recall(2)
				again := c.claim(2, tt.held, false)
				c.want(again, errWaiting)
				c.conns[2].Release(recall)
				c.want(outcome, nil)
				for _, r := range c.conns[1].Recalls() {
					c.conns[1].Release(r)
				}
				c.want(again, nil)
			})
		})
	}
}

func TestTruncationsThatOverlapStarveNoWriter(t *testing.T) {
	withClaimants(t, func(c claimants) {
		c.pass(1, 2)
		endFirst := lease.QueueTruncation(c.Context(), c.table, 1, claimed)
		writer := c.claim(2, file.ClaimBuffer, false)
		endSecond := make(chan func())
		go func() { endSecond <- lease.QueueTruncation(c.Context(), c.table, 3, claimed) }()
		c.want(writer, errWaiting)
		endFirst()
		c.want(writer, nil)
		(<-endSecond)()
	})
}
