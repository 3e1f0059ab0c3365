package topic_test

import (
	"fmt"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func deliveryCounts(got []client.TopicDelivery) (text string) {
	for _, d := range got {
		text += fmt.Sprintf("%s%d ", d.Message.Value, d.Deliveries)
	}
	return text
}

func TestPrefetchedMessagesOfADeadNodeCountOnlyIfRead(t *testing.T) {
	for older, want := range map[bool]string{false: "a2 b2 c2 d1 ", true: "a2 b2 c2 d2 "} {
		inWorld(t, 1, func(w *world) {
			w.Release011.Store(older)
			w.publish("a b c d")
			c := w.Consumer(w.d, "g")
			c.Prefetch = true
			got, err := c.Take(w.t.Context(), 4)
			w.ok(err)
			w.settle(client.TopicRead, 0, got[1])
			w.settle(client.TopicExtend, 0, got[2])
			w.Elect()
			time.Sleep(2 * dc.TopicVisibility)
			w.equal(deliveryCounts(w.take(4)), want)
		})
	}
}

func TestALateAckCountsUntilTheMessageIsDeliveredAgain(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("a b")
		c, lost := w.Consumer(w.d, "g"), 0
		c.LateAcks = func(n int) { lost += n }
		got, err := c.Take(w.t.Context(), 2)
		w.ok(err)
		time.Sleep(2 * dc.TopicVisibility)
		w.equal(deliveryCounts(w.take(1)), "a2 ")
		c.Done(got[0].ID, got[1].ID)
		_, err = c.Take(w.t.Context(), 0)
		w.ok(err)
		w.equal(lost, 1)
		time.Sleep(2 * dc.TopicVisibility)
		w.equal(words(w.drain()), "a")
	})
}
