package topic_test

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func TestARetriedPublishAppendsOnceInEveryGroup(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		w.loseAnswers("Change", "Deliver", "Receipt")
		w.publish("a b c")
		for i, m := range w.publish("d e f g") {
			w.equal([]any{m.Fate, m.Partition, m.Offset}, []any{client.Appended, uint32(i % 3), uint64(1 + i/3)})
		}
		w.equal(w.logs(), "a d g|b e|c f")
	})
}

// The numbers are fixed: a key that went elsewhere after an upgrade would lose its order.
func TestKeysHaveTheirPartitionsOnEveryNode(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		other := &world{w.World, w.Client(2), w.t, w.d}
		other.publish("a=1 b=1 c=1 d=1 e=1 f=1")
		w.set(func(s *client.TopicSettings) { s.Partitions = 4 })
		other.publish("a=2 b=2 c=2 d=2 e=2 f=2")
		w.equal(w.logs(), "b=1 c=1 d=1 f=1 c=2 d=2|a=1 e=1|a=2 e=2|b=2 f=2")
		w.equal(len(other.drain()), 12)
	})
}

func TestAPublishToSeveralTopicsIsWholeThoughAGroupIsAway(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		u := w.another("u")
		away := w.Replica[w.stat().Partitions[2].Group]
		away.Resign()
		w.refused(w.Publish(w.t.Context(), w.d, slices.Concat(messages("a b c", nil), messages("x", &client.Handling{Topic: &u.d}))), dc.Unavailable)
		w.Elect()
		time.Sleep(time.Second)
		w.equal(w.logs()+" "+u.logs(), "a|b|c x")
		w.equal(w.rows("Q"), 0)
	})
}

func TestIdsAndProducersPublishOnce(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		as := func(word string, epoch, sequence uint64) []client.Outgoing {
			return messages(word, &client.Handling{Producer: "p", Epoch: epoch, Sequence: sequence})
		}
		w.send(slices.Concat(as("a", 1, 5), as("b", 1, 6)))
		w.Elect()
		again := w.send(slices.Concat(as("b", 1, 6), as("c", 1, 7)))
		w.equal([]client.Fate{again[0].Fate, again[1].Fate}, []client.Fate{client.Duplicate, client.Appended})
		w.refused(w.Publish(w.t.Context(), w.d, slices.Concat(as("d", 1, 8), as("gap", 1, 10))), dc.Invalid)
		w.send(as("d", 1, 8))
		w.send(as("e", 2, 0))
		w.refused(w.Publish(w.t.Context(), w.d, as("zombie", 1, 9)), dc.Stale)
		for _, value := range []string{"x x", "y", "z"} {
			w.send(messages(value, &client.Handling{ID: "one"}))
			time.Sleep(dc.TopicDedupe * 2 / 3)
		}
		w.equal(w.logs(), "a b c d e x z")
		time.Sleep(dc.TopicProducerAge)
		w.equal(w.rows("NW"), 0)
	})
}

func TestDelayedMessagesComeAtTheirTime(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		start := time.Now()
		w.send(messages("late", &client.Handling{Due: start.Add(48 * time.Hour)}))
		w.equal(w.send(messages("soon", &client.Handling{Delay: time.Minute}))[0].Fate, client.Delayed)
		w.equal(w.stat().Total().Delayed, uint64(2))
		w.equal([]any{string(w.next().Message.Value), time.Since(start)}, []any{"soon", time.Minute})
		w.Elect()
		time.Sleep(47 * time.Hour)
		w.equal(w.logs(), "soon")
		time.Sleep(time.Hour)
		w.equal([]any{w.logs(), w.stat().Total().Delayed}, []any{"soon late", uint64(0)})
	})
}

// noise is a word of a MiB that does not compress.
func noise() string {
	b := make([]byte, dc.MiB/4*3)
	_, _ = rand.Read(b)
	return base64.StdEncoding.EncodeToString(b)
}

func TestWritersWaitOrAreToldWhenTooMuchIsUnderWay(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		const writers = dc.MaxTopicPendingBytes/dc.MiB + 2
		w.stat()
		w.Replica[w.d.Group].Resign()
		var wg sync.WaitGroup
		for range writers {
			wg.Go(func() { w.publish(noise()) })
		}
		synctest.Wait()
		w.refused(w.TryPublish(w.t.Context(), w.d, messages("x", nil)), dc.Again)
		w.Elect()
		wg.Wait()
		w.equal(w.stat().Total().Messages, uint64(writers))
	})
}

func TestAnOutboxIsBounded(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		w.Replica[w.stat().Partitions[1].Group].Resign()
		both := slices.Concat(messages("x", &client.Handling{ToPartition: new(uint32(0))}), messages(noise(), &client.Handling{ToPartition: new(uint32(1))}))
		accepted := uint64(0)
		for accepted < 100 && !errors.Is(w.TryPublish(w.t.Context(), w.d, both), dc.Again) {
			accepted++
		}
		w.equal(accepted, uint64(dc.MaxTopicOutboxBytes/dc.MiB))
		w.Elect()
		w.send(both)
		w.equal(w.stat().Total().Messages, 2*(accepted+1))
	})
}

func TestAFullGroupStopsPublishesAndNothingElse(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		w.Full.Store(uint64(w.stat().Partitions[1].Group))
		w.publish("a b") // promised before the first group knew
		synctest.Wait()
		w.refused(w.Publish(w.t.Context(), w.d, messages("c d", nil)), dc.NoSpace)
		w.equal(len(w.drain()), 2)
		w.set(func(s *client.TopicSettings) { s.Retention = time.Minute })
		time.Sleep(2 * time.Minute)
		w.Full.Store(0)
		time.Sleep(2 * time.Second)
		w.publish("e f")
		w.equal(w.logs(), "e|f")
	})
}

func TestPublishesThatTravelTogetherKnowTheirOffsets(t *testing.T) {
	inWorld(t, 4, func(w *world) {
		var changes atomic.Int64
		w.LoseAnswer.Store(new(func(method string) bool {
			time.Sleep(time.Millisecond)
			return strings.HasSuffix(method, "Change") && changes.Add(1)%3 == 0
		}))
		sent := make([][]client.Outgoing, 60)
		var wg sync.WaitGroup
		for i := range sent {
			sent[i] = messages(fmt.Sprintf("k%d=a k%d=b", i, i), nil)
			wg.Go(func() {
				if err := w.Publish(w.t.Context(), w.d, sent[i]); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		var logs [][]string
		for log := range strings.SplitSeq(w.logs(), "|") {
			logs = append(logs, strings.Fields(log))
		}
		for _, m := range slices.Concat(sent...) {
			w.equal(logs[m.Partition][m.Offset], string(m.Value))
		}
		w.equal([]any{len(slices.Concat(logs...)), changes.Load() < 20}, []any{120, true})
	})
}
