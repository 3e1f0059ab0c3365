package topic_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

func (w *world) take(n int) []client.TopicDelivery {
	w.t.Helper()
	got, err := w.Consumer(w.d, "g").Take(w.t.Context(), n)
	w.ok(err)
	return got
}

func (w *world) next() client.TopicDelivery {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Hour)
	defer cancel()
	got, err := w.Consumer(w.d, "g").Next(ctx, 1)
	w.ok(err)
	return got[0]
}

func (w *world) settle(outcome client.TopicOutcome, d time.Duration, deliveries ...client.TopicDelivery) {
	w.t.Helper()
	var ids []client.TopicLease
	for _, d := range deliveries {
		ids = append(ids, d.ID)
	}
	w.ok(w.Settle(w.t.Context(), w.d, "g", outcome, d, ids...))
}

// drain takes and acknowledges all that can be had now.
func (w *world) drain() (all []message.Message) {
	w.t.Helper()
	for got := w.take(dc.MaxTopicTake); len(got) > 0; got = w.take(dc.MaxTopicTake) {
		for _, d := range got {
			all = append(all, d.Message)
		}
		w.settle(client.TopicAck, 0, got...)
	}
	return all
}

func (w *world) group() client.TopicGroup {
	w.t.Helper()
	g, err := w.Group(w.t.Context(), w.d, "g")
	w.ok(err)
	return g
}

func TestALeaseLastsItsTimeAndNoLonger(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("m")
		held := w.next()
		comesAfter := func(d time.Duration) {
			w.t.Helper()
			start, again := time.Now(), w.next()
			w.equal([]any{time.Since(start), again.Deliveries}, []any{d, held.Deliveries + 1})
			w.refused(w.Settle(w.t.Context(), w.d, "g", client.TopicAck, 0, held.ID), dc.Stale)
			held = again
		}
		comesAfter(dc.TopicVisibility)
		w.settle(client.TopicNack, 5*time.Minute, held)
		comesAfter(5 * time.Minute)
		w.settle(client.TopicExtend, time.Hour, held)
		time.Sleep(20 * time.Minute)
		w.Elect() // gives the whole time again
		comesAfter(time.Hour)
		w.settle(client.TopicAck, 0, held)
		w.equal(w.group().Total, client.TopicStanding{Offset: 1, Next: 1})
	})
}

func TestALostAnswerCostsNoDelivery(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("a b c")
		w.loseAnswers("Take", "Settle")
		got := w.take(2)
		w.equal([]any{len(got), got[0].ID.Offset, got[1].Deliveries}, []any{2, uint64(0), uint32(1)})
		w.settle(client.TopicAck, 0, got...)
		w.equal(words(w.drain()), "c")
	})
}

func TestARepeatedAckIsNotCreditedWithAnothers(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("m")
		late := w.next()
		w.settle(client.TopicAck, 0, w.next())
		w.loseAnswers("Settle")
		w.refused(w.Settle(w.t.Context(), w.d, "g", client.TopicAck, 0, late.ID), dc.Stale)
	})
}

func TestPrioritiesPassABacklog(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		const backlog = 50_000
		w.publish(strings.Repeat("dull ", backlog) + "low!")
		w.publish("dull high!!")
		w.equal(string(w.next().Message.Value), "high!!")
		w.Elect()
		w.equal(w.group().Total.Lag, uint64(backlog+3))
		rest := w.drain()
		w.equal([]any{words(rest[:2]), len(rest), w.group().Total.Lag}, []any{"low! dull", backlog + 2, uint64(1)})
		w.equal(w.rows("F"), 1) // a message that is stuck keeps its own row and no more
	})
}

func TestWhatIsInFlightIsBounded(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish(strings.Repeat("m ", dc.MaxTopicInFlight+10))
		for len(w.take(dc.MaxTopicTake)) > 0 {
		}
		w.equal(w.group().InFlight, uint64(dc.MaxTopicInFlight))
		time.Sleep(time.Minute)
		w.equal(len(w.drain()), dc.MaxTopicInFlight+10)
	})
}

func TestAStuckKeyStopsNoOtherPartition(t *testing.T) {
	inWorld(t, 4, func(w *world) { // 0 and 3 share a group
		w.send(messages(strings.Repeat("k= ", dc.MaxTopicInFlight+10), &client.Handling{ToPartition: new(uint32(0))}))
		w.next()
		for range 4 {
			w.equal(len(w.take(1)), 0)
		}
		w.send(messages("free", &client.Handling{ToPartition: new(uint32(3))}))
		w.equal(words(w.drain()), "free")
	})
}

func TestDeadLettersReachAnotherGroupOnceWithTheirStory(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		dead := w.another("dead")
		w.ok(w.SetGroup(w.t.Context(), w.d, "g", client.GroupSettings{MaxDeliveries: new(uint32(1)), DeadLetter: new("dead")}))
		w.loseAnswers("Deliver")
		w.publish("k=poison k=next")
		w.settle(client.TopicNack, 0, w.next())
		w.equal(string(w.next().Message.Value), "k=next")
		for range 3 {
			w.publish(noise())
			w.next()
		}
		w.Elect() // and no reader comes any more
		time.Sleep(time.Minute)
		letters := dead.fetch(client.TopicCursor{})
		w.equal([]any{len(letters), w.group().Dead}, []any{5, uint64(5)})
		w.equal(fmt.Sprint(letters[0].Headers), "[{dead-reason nack false} {dead-deliveries 1 false} "+
			"{dead-topic t false} {dead-group g false} {dead-partition 0 false} {dead-offset 0 false}]")
		w.equal(letters[1].Headers[0].Value, "visibility timeout")
	})
}

func TestReadersOnManyNodesTakeTurns(t *testing.T) {
	inWorld(t, 4, func(w *world) {
		const readers, each = 21, 10
		ctx, cancel := context.WithCancel(w.t.Context())
		var wg sync.WaitGroup
		counts := make([]int, readers)
		for r := range readers {
			c := w.Client(dc.NodeID(1+r%3)).Consumer(w.d, "g")
			wg.Go(func() {
				for got, _ := c.Next(ctx, 1); len(got) > 0; got, _ = c.Next(ctx, 1) {
					counts[r]++
					c.Done(got[0].ID)
				}
			})
		}
		time.Sleep(time.Second)
		for range readers * each {
			w.publish("m")
			synctest.Wait()
		}
		members, err := w.Members(ctx, w.d, "g")
		w.ok(err)
		w.equal([]any{len(members), members[0].Waiting, w.group().Total.Lag}, []any{readers, true, uint64(0)})
		cancel()
		wg.Wait()
		w.equal(counts, slices.Repeat([]int{each}, readers))
	})
}

func TestAMessageIsNotForgottenWithAReaderThatDies(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		go func() { _ = w.Consumer(w.d, "g").Wait(w.t.Context()) }() // and then does nothing
		synctest.Wait()
		time.AfterFunc(time.Second, func() { w.publish("m") })
		start := time.Now()
		if w.next(); time.Since(start) > 2*time.Second {
			t.Errorf("took %v", time.Since(start))
		}
	})
}

// A modelled is a message that is not acknowledged.
type modelled struct {
	message.Message
	deliveries uint32
	held       *client.TopicDelivery
}

// nextOf is the message that a reader must get: of those that nobody holds and that are the oldest with their key and priority, the oldest of the highest priority.
func nextOf(open []*modelled) (best *modelled) {
	for i, m := range open {
		blocks := func(o *modelled) bool {
			return len(m.Key) > 0 && string(o.Key) == string(m.Key) && o.Priority == m.Priority
		}
		if m.held == nil && !slices.ContainsFunc(open[:i], blocks) && (best == nil || m.Priority > best.Priority) {
			best = m
		}
	}
	return best
}

func TestConsumerGroupAgainstAModel(t *testing.T) {
	for seed := range uint64(30) {
		inWorld(t, 1, func(w *world) {
			w.t.Log("seed", seed)
			dice := rand.New(rand.NewPCG(seed, 0))
			var log []client.Outgoing
			var open []*modelled
			reopen := func(ms []client.Outgoing) {
				for _, m := range ms {
					open = append(open, &modelled{Message: m.Message})
				}
			}
			for range 200 {
				switch action := dice.IntN(30); {
				case action < 7:
					var text string
					for range 1 + dice.IntN(6) {
						text += []string{"m ", "m ", "a= ", "b= ", "a=! ", "m! ", "m!! "}[dice.IntN(7)]
					}
					ms := w.publish(text)
					log = append(log, ms...)
					reopen(ms)
				case action < 18:
					w.takeAsModelled(open, 1+dice.IntN(6))
				case action < 26:
					open = slices.DeleteFunc(open, func(m *modelled) bool { return w.settleAsModelled(m, dice.IntN(6)) })
				case action < 28:
					w.Elect()
				case action < 29:
					time.Sleep(dc.TopicVisibility + time.Second)
					for _, m := range open {
						m.held = nil
					}
				default:
					to := dice.IntN(len(log) + 1)
					w.ok(w.Seek(w.t.Context(), w.d, "g", []client.TopicCursor{{Offset: uint64(to)}}))
					open = nil
					reopen(log[to:])
				}
				w.equal(w.group().Total.Lag, uint64(len(open)))
			}
		})
	}
}

func (w *world) takeAsModelled(open []*modelled, n int) {
	got := w.take(n)
	for _, d := range got {
		m := nextOf(open)
		if m == nil {
			w.t.Fatalf("got %+v, want nothing", d)
		}
		m.deliveries, m.held = m.deliveries+1, &d
		w.equal([]any{d.ID.Offset, d.Deliveries, d.Message.Value}, []any{m.Offset, m.deliveries, m.Value})
	}
	if m := nextOf(open); len(got) < n && m != nil {
		w.t.Fatalf("message %d was not delivered", m.Offset)
	}
}

func (w *world) settleAsModelled(m *modelled, how int) (done bool) {
	switch {
	case m.held == nil || how == 0:
		return false
	case how == 1:
		w.settle(client.TopicNack, 0, *m.held)
	case how == 2:
		w.settle(client.TopicUnread, 0, *m.held)
		m.deliveries--
	default:
		w.settle(client.TopicAck, 0, *m.held)
	}
	m.held = nil
	return how > 2
}
