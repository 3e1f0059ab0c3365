package group

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/storage/command"
)

// successor moves consumers to a coordinator that has these members.
func (w world) successor(saved map[string]*command.KafkaMember, all ...*consumer) {
	next := Restore(slices.DeleteFunc(slices.Collect(maps.Values(saved)),
		func(m *command.KafkaMember) bool { return m == nil }))
	for _, c := range all {
		c.w = world{next, w.t}
	}
}

func (w world) used() usage {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.budget.all
}

func TestARestoredGroupGoesOnWithItsGeneration(t *testing.T) {
	inWorld(t, func(w world) {
		leader, follower := w.pair()
		w.successor(w.TakeUnsaved(), leader, follower)
		w.equal(leader.w.used(), w.used())
		time.Sleep(2 * session)
		w.is(leader.heartbeat(), nil)
		w.equal(follower.join().joined.Leader, leader.Member)
		w.equal(string(follower.sync().synced.Assignment), follower.Member)
		leader.beat(session + time.Second)
		w.is(leader.heartbeat(), kerr.RebalanceInProgress)
	})
}

func TestAPartlySavedGroupRebalances(t *testing.T) {
	for _, missing := range []bool{false, true} {
		inWorld(t, func(w world) {
			leader, follower := w.pair()
			saved := w.TakeUnsaved()
			saved[follower.Member].Generation--
			if missing {
				delete(saved, follower.Member)
			}
			w.successor(saved, leader)
			w.is(leader.heartbeat(), kerr.RebalanceInProgress)
		})
	}
}

func TestAStaticMemberIsReplacedWithoutARebalance(t *testing.T) {
	inWorld(t, func(w world) {
		static := func(name string) *consumer {
			c := w.consumer("range")
			c.Instance, c.RequireID = name, true
			return c
		}
		a, b := static("a"), static("b")
		w.form(a, b)
		late, _ := a.commit()
		next := static("a").join().sync()
		w.is(next.err, nil)
		w.equal(string(next.synced.Assignment), a.Member)
		w.equal(next.joined.Leader != next.Member && next.synced.Serial > late, true)
		w.is(b.heartbeat(), nil)
		w.is(a.heartbeat(), kerr.FencedInstanceID)
		w.is(a.join().err, kerr.FencedInstanceID)
		w.is(w.Leave(Caller{Group: "g", Instance: "b", UID: 7}), kerr.UnknownMemberID)

		changed := static("a")
		w.successor(w.TakeUnsaved(), a, b, next, changed)
		w.is(a.heartbeat(), kerr.FencedInstanceID)
		w.is(next.heartbeat(), nil)
		changed.Topics = []string{"t", "u"}
		w.is(changed.join().err, errWaiting)
		w.is(b.heartbeat(), kerr.RebalanceInProgress)
		w.is(b.w.Leave(Caller{Group: "g", Instance: "b"}), nil)
		w.is(b.heartbeat(), kerr.UnknownMemberID)
	})
}
