package topic_test

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

// sized makes a message that does not compress.
func sized(key string, sizeBytes int, h *client.Handling) client.Outgoing {
	value := make([]byte, sizeBytes)
	_, _ = rand.NewChaCha8([32]byte{byte(sizeBytes)}).Read(value) // it never fails
	value = bytes.ReplaceAll(value, []byte{'\n'}, []byte{' '})
	return client.Outgoing{Message: message.Message{Key: []byte(key), Value: value}, Handling: h}
}

func sums(ms ...message.Message) (all []string) {
	for _, m := range ms {
		all = append(all, fmt.Sprint(len(m.Value), crc32.ChecksumIEEE(m.Value)))
	}
	return all
}

func takeLarge(s *client.TopicSettings) { s.MaxMessageBytes = dc.MaxTopicMessageBytes }

func TestALargeMessageIsPublishedOnceOnEveryPath(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		w.set(takeLarge)
		dead := w.another("dead") // in another Raft group, and with the usual limit
		w.ok(w.SetGroup(w.t.Context(), w.d, "g",
			client.GroupSettings{MaxDeliveries: new(uint32(2)), DeadLetter: new("dead")}))
		// Its id takes it to the home, from there through an outbox, and its delay into a row.
		large := sized("", dc.MaxTopicMessageBytes, &client.Handling{
			ID: "once", ToPartition: new(uint32(1)), Delay: time.Minute,
		})
		w.loseAnswers("Change", "Deliver")
		w.send([]client.Outgoing{large})
		w.equal(w.send([]client.Outgoing{large})[0].Fate, client.Duplicate)
		w.Elect()
		for range 2 {
			d := w.next()
			w.equal(sums(d.Message), sums(large.Message))
			w.settle(client.TopicNack, 0, d)
		}
		time.Sleep(time.Minute)
		w.equal(sums(w.fetch(client.TopicCursor{Partition: 1})...), sums(large.Message))
		w.equal(sums(dead.drain()...), sums(large.Message))
		w.equal(w.rows("UDQ"), 0)
	})
}

func TestLargeMessagesAmongSmallOnesAreFoundCompactedAndRemoved(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.set(func(s *client.TopicSettings) { takeLarge(s); s.SegmentBytes = 4 * dc.MiB })
		var all []message.Message
		for i, size := range []int{1, dc.MiB + 255*dc.KiB, 2, 2 * dc.MiB, 3*dc.MiB + 1, 3, dc.MiB + 256*dc.KiB} {
			all = append(all, w.send([]client.Outgoing{sized(fmt.Sprint(i%4), size, nil)})[0].Message)
		}
		at := int64(0)
		for i, m := range all {
			w.equal(sums(w.fetch(client.TopicCursor{Offset: uint64(i)})...), sums(all[i:]...))
			at += int64(len(m.Value)) + 1
			text, err := w.Read(w.t.Context(), w.d, client.TopicByte{At: at - 2}, 1, nil)
			w.ok(err)
			w.equal(text[:2], []byte{m.Value[len(m.Value)-1], '\n'})
		}
		w.set(func(s *client.TopicSettings) { s.Compact = time.Minute })
		time.Sleep(3 * time.Minute)
		w.equal(sums(w.drain()...), sums(all[3:]...))
		w.set(func(s *client.TopicSettings) { s.RetentionBytes = 2 * dc.MiB })
		time.Sleep(time.Minute)
		w.equal(sums(w.fetch(client.TopicCursor{})...), sums(all[4:]...))
	})
}

func TestLimitsOfLargeMessages(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		ctx, other := w.t.Context(), w.Client(2)
		large := []client.Outgoing{sized("", 3*dc.MiB, nil)}
		w.refused(other.Publish(ctx, w.d, large), dc.TooLarge)
		w.Release015.Store(true)
		for _, edit := range []func(*client.TopicSettings){
			takeLarge, func(s *client.TopicSettings) { s.AppendTime = true },
		} {
			w.refused(w.Set(ctx, w.d, func(s *client.TopicSettings) error { edit(s); return nil }), dc.Unsupported)
		}
		w.Release015.Store(false)
		w.set(takeLarge)
		w.ok(other.Publish(ctx, w.d, large)) // that node knows the old limit
		w.refused(w.Publish(ctx, w.d, slices.Repeat(large, 4)), dc.TooLarge)
		w.refused(w.Publish(ctx, w.d, []client.Outgoing{sized("", dc.MaxTopicMessageBytes+1, nil)}), dc.TooLarge)
		w.set(func(s *client.TopicSettings) { s.Compact = time.Hour }) // so the machine refuses the other's first try
		w.ok(other.Publish(ctx, w.d, []client.Outgoing{sized("k", 3*dc.MiB, nil)}))
		w.set(func(s *client.TopicSettings) { s.MaxMessageBytes = 0 })
		w.refused(other.Publish(ctx, w.d, []client.Outgoing{sized("k", 3*dc.MiB, nil)}), dc.TooLarge)
		w.equal([]any{w.rows("U"), w.stat().Total().Messages}, []any{0, uint64(2)})
	})
}
