package topic_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/topic/topictest"
	"missingos/storage/command"
)

func (w *world) commit(epoch, serial uint64, partition uint32, offset int64) error {
	_, err := w.Commit(w.t.Context(), w.d, "g", &command.TopicStamp{Epoch: epoch, Serial: serial},
		[]*command.TopicOffset{{Partition: partition, Offset: offset}})
	return err
}

func (w *world) committed() string {
	w.t.Helper()
	offsets, err := w.Offsets(w.t.Context(), w.d, "g")
	w.ok(err)
	var all []string
	for _, o := range offsets {
		all = append(all, fmt.Sprintf("%d:%d", o.Partition, o.Offset))
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

func TestLateCommitsDoNotMoveOffsets(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		w.ok(w.commit(1, 5, 1, 50))
		w.ok(w.commit(1, 4, 1, 40)) // overtaken in its partition
		w.ok(w.commit(1, 3, 2, 30))
		w.equal(w.committed(), "1:50 2:30")

		w.ok(w.FenceOffsets(w.t.Context(), w.d, "g", &command.TopicStamp{Epoch: 1, Serial: 7}))
		for p := range uint32(3) {
			w.refused(w.commit(1, 6, p, 60), dc.Stale)
		}
		w.ok(w.commit(2, 1, 1, 51))
		w.refused(w.commit(1, 8, 1, 80), dc.Stale)
		w.equal(w.committed(), "1:51 2:30")

		w.ok(w.DropGroup(w.t.Context(), w.d, "g"))
		w.equal(w.rows("M"), 0)
		w.ok(w.commit(2, 2, 0, 1))
		w.equal(w.committed(), "0:1")
		w.ok(w.Drop(w.t.Context(), w.d, false))
		w.equal(w.rows("M"), 0)
	})
}

func TestAGroupIsReadThroughFilesOrByKafkasClients(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("a b c")
		w.ok(w.Seek(w.t.Context(), w.d, "g", []client.TopicCursor{{Offset: 1}}))
		w.equal(w.committed(), "0:1")
		w.ok(w.commit(1, 1, 0, 2))
		_, err := w.Consumer(w.d, "g").Take(w.t.Context(), 1)
		w.refused(err, dc.Busy)

		w = w.another("files")
		w.publish("a b c")
		taken := w.take(1)
		w.refused(w.commit(1, 1, 0, 2), dc.Busy)
		w.settle(client.TopicAck, 0, taken...)
		w.refused(w.commit(1, 1, 0, 2), dc.Busy)
		w.equal(words(w.drain()), "b c")
	})
}

func TestACoordinatorEndsWithItsTerm(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		first, over, err := w.Coordinate(w.t.Context())
		w.ok(err)
		w.Replica[topictest.Groups[0]].Resign()
		<-over
		_, _, err = w.Coordinate(w.t.Context())
		w.refused(err, dc.NotLeader)
		w.Elect()
		_, err = w.Coordinator(w.t.Context())
		w.ok(err)
		second, _, err := w.Coordinate(w.t.Context())
		w.ok(err)
		w.equal(second > first, true)
	})
}
