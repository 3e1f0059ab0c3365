package topic_test

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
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

func TestABacklogWithAPriorityHoldsUpNoOtherKey(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publishKeys(2*hotMessages, "hot!")
		w.publish("other!=0 small=0")
		got := []message.Message{w.next().Message, w.next().Message, w.next().Message}
		w.equal(words(got), "hot!=0 other!=0 small=0")
	})
}

func TestManyBacklogsAreDeliveredWholeAndInOrder(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		const keys, each = 100, dc.MaxTopicInFlight/100 + 150
		var names []string
		for key := range keys {
			names = append(names, fmt.Sprint("k", key))
		}
		w.publishKeys(each, names...)
		held := w.take(dc.MaxTopicTake)
		w.equal([]any{len(held), len(w.take(1))}, []any{keys, 0}) // the second take finds the backlogs
		w.settle(client.TopicNack, 0, held...)
		next := map[string]int{}
		all := w.drain()
		for _, m := range all {
			if key := string(m.Key); string(m.Value) != fmt.Sprint(key, "=", next[key]) {
				t.Fatalf("got %s, want number %d", m.Value, next[key])
			}
			next[string(m.Key)]++
		}
		w.equal([]any{len(all), w.group().Total.Lag}, []any{keys * each, uint64(0)})
	})
}
