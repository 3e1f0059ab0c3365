package group

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
)

const (
	session   = 10 * time.Second
	rebalance = time.Minute
)

type world struct {
	*Coordinator
	t *testing.T
}

// inWorld runs a test in virtual time, and checks that nothing is left once all sessions have expired.
func inWorld(t *testing.T, test func(w world)) {
	synctest.Test(t, func(t *testing.T) {
		w := world{New(), t}
		test(w)
		time.Sleep(2 * dc.MaxKafkaRebalanceTimeout)
		w.mu.Lock()
		defer w.mu.Unlock()
		if !w.closed && (len(w.groups)+len(w.members)+len(w.budget.users) > 0 || w.budget.all != usage{}) {
			t.Errorf("left over: %v %v %v", w.groups, w.members, w.budget)
		}
	})
}

func (w world) is(got, want error) {
	w.t.Helper()
	if !errors.Is(got, want) {
		w.t.Fatalf("got %v, want %v", got, want)
	}
}

func (w world) equal(got, want any) {
	w.t.Helper()
	if got != want {
		w.t.Fatalf("got %v, want %v", got, want)
	}
}

// A consumer remembers the outcome of its last call, which is errWaiting until there is one.
type consumer struct {
	w world
	Join
	joined Joined
	synced Synced
	err    error
}

var errWaiting = errors.New("the call waits")

func (w world) consumer(protocols ...string) *consumer {
	c := &consumer{w: w, Join: Join{
		Caller: Caller{Group: "g"}, Session: session, Rebalance: rebalance, ProtocolType: "consumer",
		Topics: []string{"t"}, Granted: []string{"t"},
	}}
	for _, name := range protocols {
		c.Protocols = append(c.Protocols, Protocol{Name: name, Metadata: []byte(name)})
	}
	return c
}

func (c *consumer) start(call func() error) *consumer {
	c.err = errWaiting
	go func() { c.err = call() }()
	synctest.Wait()
	return c
}

func (c *consumer) join() *consumer {
	return c.start(func() (err error) {
		if c.joined, err = c.w.Join(c.w.t.Context(), c.Join); c.joined.Member != "" {
			c.Member = c.joined.Member
		}
		return err
	})
}

// sync assigns each member its own id, if c is the leader.
func (c *consumer) sync() *consumer {
	assignments := map[string][]byte{}
	for _, m := range c.joined.Members {
		assignments[m.ID] = []byte(m.ID)
	}
	return c.start(func() (err error) {
		c.synced, err = c.w.Sync(c.w.t.Context(), c.Caller, c.joined.Generation, assignments)
		return err
	})
}

func (c *consumer) heartbeat() error { return c.w.Heartbeat(c.Caller, c.joined.Generation) }

func (c *consumer) commit() (uint64, error) { return c.w.Commit(c.Caller, c.joined.Generation, "t") }

// beat sends heartbeats for a time.
func (c *consumer) beat(d time.Duration) {
	for range d / time.Second {
		_ = c.heartbeat() // the test looks at the next one
		time.Sleep(time.Second)
	}
	synctest.Wait()
}

// form makes a stable group, with the first as its leader.
func (w world) form(all ...*consumer) {
	w.t.Helper()
	for _, c := range all {
		c.join()
	}
	all[0].join()
	for _, c := range slices.Backward(all) {
		w.is(c.err, nil)
		c.sync()
	}
	for _, c := range all {
		w.is(c.err, nil)
		w.equal(string(c.synced.Assignment), c.Member)
	}
}

func (w world) pair() (leader, follower *consumer) {
	leader, follower = w.consumer("range"), w.consumer("range")
	w.form(leader, follower)
	return leader, follower
}

func TestANewMemberStartsARebalance(t *testing.T) {
	inWorld(t, func(w world) {
		a, b := w.pair()
		c := w.consumer("range")
		c.RequireID = true
		w.is(c.join().err, kerr.MemberIDRequired)
		w.is(a.heartbeat(), nil)
		w.is(c.join().err, errWaiting)
		w.is(a.heartbeat(), kerr.RebalanceInProgress)
		w.is(a.join().err, errWaiting)
		w.is(b.join().err, nil)
		w.equal(fmt.Sprint(len(a.joined.Members), len(c.joined.Members), c.joined.Generation), "3 0 3")
		w.is(c.sync().err, errWaiting)
		w.is(a.sync().err, nil)
		w.equal(string(c.synced.Assignment), c.Member)
		w.equal(string(b.sync().synced.Assignment), b.Member)
	})
}

func TestAFollowerRebalancesOnlyWithANewSubscription(t *testing.T) {
	inWorld(t, func(w world) {
		a, b := w.pair()
		w.is(b.join().err, nil)
		w.is(a.heartbeat(), nil)
		b.Protocols = []Protocol{{Name: "range", Metadata: []byte("fewer partitions")}}
		w.is(b.join().err, errWaiting)
		w.equal(string(a.join().joined.Members[1].Metadata), "fewer partitions")
	})
}

func TestTimeouts(t *testing.T) {
	inWorld(t, func(w world) { // of a session
		a, b := w.pair()
		b.beat(session - time.Second)
		w.is(b.heartbeat(), nil)
		b.beat(time.Second)
		w.is(a.heartbeat(), kerr.UnknownMemberID)
		w.is(b.heartbeat(), kerr.RebalanceInProgress)
		w.equal(b.join().joined.Leader, b.Member)
	})
	inWorld(t, func(w world) { // of a member that lives but does not join
		a, b := w.pair()
		a.join()
		b.beat(rebalance - time.Second)
		w.is(a.err, errWaiting)
		b.beat(time.Second)
		w.equal(len(a.joined.Members), 1)
		w.is(b.heartbeat(), kerr.UnknownMemberID)
	})
	inWorld(t, func(w world) { // of a leader that lives but does not assign
		a, b := w.pair()
		a.join()
		b.join().sync()
		a.beat(rebalance)
		w.is(b.err, kerr.RebalanceInProgress)
		w.equal(b.join().joined.Leader, b.Member)
	})
}

func TestTheProtocolIsOneThatAllOffer(t *testing.T) {
	inWorld(t, func(w world) {
		a := w.consumer("own", "range", "sticky")
		w.form(a, w.consumer("sticky", "range"), w.consumer("other", "sticky", "range"))
		w.equal(a.joined.Protocol, "sticky")
		w.equal(string(a.joined.Members[2].Metadata), "sticky")
		w.is(w.consumer("own").join().err, kerr.InconsistentGroupProtocol)
		w.is(a.heartbeat(), nil)
	})
}

func TestCommitsPrecedeTheNextGeneration(t *testing.T) {
	inWorld(t, func(w world) {
		a, b := w.pair()
		old := *b
		a.join()
		serial, err := b.commit()
		w.is(err, nil)
		_, err = b.join().commit()
		w.is(err, kerr.RebalanceInProgress)
		w.equal(a.sync().synced.Serial > serial, true)
		_, err = old.commit()
		w.is(err, kerr.IllegalGeneration)
		_, err = w.Commit(Caller{Group: "g"}, -1, "t")
		w.is(err, kerr.UnknownMemberID)
		w.is(errors.Join(w.Leave(a.Caller), w.Leave(b.Caller)), nil)
		serial, err = w.Commit(Caller{Group: "g"}, -1, "t")
		w.is(err, nil)
		w.equal(serial > a.synced.Serial, true)
	})
}

func TestUsersShareAGroupOnlyThroughATopic(t *testing.T) {
	inWorld(t, func(w world) {
		a, _ := w.pair()
		other := w.consumer("sticky")
		other.UID, other.Topics, other.Granted = 1, []string{"u"}, []string{"u"}
		w.form(other)
		w.is(w.Leave(Caller{Group: "g", Member: a.Member, UID: 1}), kerr.GroupAuthorizationFailed)
		other.Topics, other.Granted = []string{"t", "u"}, []string{"t", "u"}
		w.is(other.join().err, kerr.InconsistentGroupProtocol)

		guest := w.consumer("range")
		guest.UID, guest.Topics = 2, []string{"t", "v"}
		w.is(guest.join().err, kerr.InconsistentGroupProtocol)
		w.is(a.heartbeat(), nil)
		guest.Topics = a.Topics
		w.is(guest.join().err, errWaiting)
		w.is(a.heartbeat(), kerr.RebalanceInProgress)
	})
}

func TestAUsersLimitsSpareTheOthers(t *testing.T) {
	const large = 128 * dc.KiB
	for limit, size := range map[int]int{dc.MaxKafkaUserGroups: 0, dc.MaxKafkaUserMemory/large - 1: large} {
		inWorld(t, func(w world) {
			join := func(uid uint32, n int) error {
				c := w.consumer()
				c.UID, c.Group = uid, fmt.Sprint(n)
				c.Protocols = []Protocol{{Name: "range", Metadata: make([]byte, size)}}
				return c.join().err
			}
			for n := range limit {
				w.is(join(1, n), nil)
			}
			w.is(join(1, limit), kerr.GroupMaxSizeReached)
			w.is(join(2, limit), nil)
		})
	}
}

func TestCloseAnswersThoseWhoWait(t *testing.T) {
	inWorld(t, func(w world) {
		a, b := w.pair()
		a.join()
		w.Close()
		synctest.Wait()
		w.is(a.err, kerr.NotCoordinator)
		w.is(b.heartbeat(), kerr.NotCoordinator)
		w.is(w.consumer("range").join().err, kerr.NotCoordinator)
	})
}
