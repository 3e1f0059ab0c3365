package topic_test

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
)

const hotMessages, busyMessages = dc.MaxTopicInFlight + 300, 1000

// publishKeys publishes count numbered messages for each key, in turn.
func (w *world) publishKeys(count int, keys ...string) {
	var all strings.Builder
	for n := range count {
		for _, key := range keys {
			fmt.Fprintf(&all, "%s=%d ", key, n)
		}
	}
	w.publish(all.String())
}

func TestBacklogsOfKeysHoldUpNoOtherKeyAndKeepTheirOrder(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publishKeys(hotMessages, "stuck")
		w.publishKeys(busyMessages, "stuck", "busy")
		w.publish("small=0")
		stuck := w.next()
		w.equal(string(stuck.Message.Value), "stuck=0")
		next := map[string]int{"stuck": 1}
		finish := func(d client.TopicDelivery) {
			key, n, _ := strings.Cut(string(d.Message.Value), "=")
			if n != fmt.Sprint(next[key]) {
				t.Fatalf("got %s, want number %d", d.Message.Value, next[key])
			}
			next[key]++
			w.settle(client.TopicAck, 0, d)
		}
		busy := w.next()
		finish(w.next())
		w.equal([]any{next["small"], w.group().Total.Lag}, []any{1, uint64(hotMessages + 2*busyMessages)})

		w.Elect() // the backlogs are replicated
		for finish(busy); next["busy"] < busyMessages; {
			finish(w.next())
		}
		w.equal([]any{len(w.take(1)), w.group().Total.Lag}, []any{0, uint64(hotMessages + busyMessages)})
	})
}

func TestASeekForgetsBacklogs(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publishKeys(hotMessages, "hot")
		w.publish("small=0")
		w.next()
		w.equal(string(w.next().Message.Value), "small=0")
		w.ok(w.Seek(w.t.Context(), w.d, "g", []client.TopicCursor{{Offset: hotMessages - 1}}))
		w.equal(words(w.drain()), fmt.Sprintf("hot=%d small=0", hotMessages-1))
	})
}
