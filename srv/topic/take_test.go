package topic_test

import (
	"context"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestRunsAreSentOnlyWhenAllNodesKnowThem(t *testing.T) {
	for want, old := range map[int]error{2: nil, 4: dc.Unsupported} {
		inWorld(t, 1, func(w *world) {
			w.Runs = func() error { return old }
			named := 0
			w.Tamper = func(request any) {
				if r, ok := request.(*dcpb.TopicSettleRequest); ok {
					named = len(r.Ids)
				}
			}
			w.publish("a b c d e")
			got := w.take(5)
			w.settle(client.TopicAck, 0, got[0], got[1], got[3], got[4])
			w.equal(named, want)
			time.Sleep(2 * dc.TopicVisibility)
			w.equal(words(w.drain()), "c")
		})
	}
}

func TestARunCountsTowardsTheLimit(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.Tamper = func(request any) {
			if r, ok := request.(*dcpb.TopicSettleRequest); ok {
				r.Ids[0].More = 1<<32 - 1
			}
		}
		w.refused(w.Settle(w.t.Context(), w.d, "g", client.TopicUnread, 0, client.TopicLease{}), dc.TooLarge)
	})
}

func TestAnAnswerThatIsNotPackedSaysTheSame(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("k=a b! c")
		w.ok(w.CreateGroup(w.t.Context(), w.d, "old"))
		want := w.take(3)
		w.Tamper = func(request any) {
			if r, ok := request.(*dcpb.TopicTakeRequest); ok {
				r.Packed = false
			}
		}
		got, err := w.Consumer(w.d, "old").Take(context.Background(), 3)
		w.ok(err)
		w.equal([]any{len(got), got}, []any{3, want})
	})
}

func TestABatchThatWasBegunEndsWithItsCompaction(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("a=1 b=1 b=2")
		w.ok(w.SetGroup(w.t.Context(), w.d, "g", client.GroupSettings{Visibility: new(time.Hour)}))
		w.take(1) // its lease keeps the dealer
		w.set(func(s *client.TopicSettings) { s.Compact = time.Minute })
		time.Sleep(3 * time.Minute)
		w.equal(words(w.drain()), "b=2")
	})
}
