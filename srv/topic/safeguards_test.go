package topic_test

import (
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

func (w *world) quota(bytes uint64) {
	w.t.Helper()
	w.ok(w.SetSafeguards(w.t.Context(), w.d, client.SafeguardChange{QuotaBytes: &bytes}))
}

func (w *world) endTrash(drops uint64, restore bool) error {
	d := &command.MetaDescriptor{Id: w.d.ID, Group: uint64(w.d.Group), Drops: drops, Dropping: !restore}
	return w.EndTrash(w.t.Context(), d)
}

// kilobyte is one message that takes 1,000 bytes of a log.
func kilobyte(h *client.Handling) []client.Outgoing { return messages(strings.Repeat("x", 999), h) }

func TestQuotaRefusesEveryWayToPublish(t *testing.T) {
	for _, partitions := range []int{1, 3} {
		inWorld(t, partitions, func(w *world) {
			ctx, other := w.t.Context(), w.another("other")
			w.quota(2000)
			w.send(kilobyte(&client.Handling{ID: "first"}))
			w.send(kilobyte(&client.Handling{Delay: time.Hour}))
			for _, h := range []*client.Handling{nil, nil, nil, {ID: "second"}, {Delay: time.Hour}} {
				w.refused(w.Publish(ctx, w.d, kilobyte(h)), dc.OverQuota)
			}
			both := append(kilobyte(nil), kilobyte(&client.Handling{Topic: &w.d})...)
			w.refused(w.Publish(ctx, other.d, both), dc.OverQuota)
			w.equal(other.stat().Total().Messages, uint64(0))
			w.equal(w.send(kilobyte(&client.Handling{ID: "first"}))[0].Fate, client.Duplicate)
			time.Sleep(time.Hour + time.Second)
			w.equal(w.stat().UsedBytes, uint64(2000))
			w.equal(len(w.drain()), 2)
			w.refused(w.Publish(ctx, w.d, kilobyte(&client.Handling{ID: "second"})), dc.OverQuota)
			w.set(func(s *client.TopicSettings) { s.Retention = time.Minute })
			time.Sleep(2 * time.Minute)
			w.equal(w.send(kilobyte(&client.Handling{ID: "second"}))[0].Fate, client.Appended)
			w.equal(w.stat().Settings.Safeguards.QuotaBytes, uint64(2000))
		})
	}
}

func TestSharedQuotaIsExceededWithinItsBound(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		const quota, writers = 500_000, 6
		w.quota(quota)
		var all sync.WaitGroup
		for range writers {
			all.Go(func() {
				var err error
				for i, own := 0, w.Client(2); err == nil && i <= quota/500; i++ {
					err = own.Publish(w.t.Context(), w.d, kilobyte(nil))
				}
				w.refused(err, dc.OverQuota)
			})
		}
		all.Wait()
		if got := w.stat().UsedBytes; got < quota || got > quota+2*quota/100+writers*1000 {
			w.t.Errorf("the topic has %d bytes", got)
		}
	})
}

func TestTemporaryTopicComesBackWholeFromTheTrash(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		ctx := w.t.Context()
		w.publish("a b c")
		w.equal(len(w.drain()), 3)
		w.publish("d e f")
		w.send(messages("g h i", &client.Handling{Delay: 90 * time.Minute}))
		w.ok(w.SetSafeguards(ctx, w.d, client.SafeguardChange{Trash: new(time.Hour)}))
		w.set(func(s *client.TopicSettings) { s.Temporary = time.Hour })
		w.World.Trash.Down.Store(true)
		time.Sleep(time.Hour + time.Second)
		w.Elect()
		w.World.Trash.Down.Store(false)
		time.Sleep(time.Hour)
		w.equal(len(w.World.Trash.Last.Load().GetGroups()), 3)
		for range 3 {
			w.refused(w.Publish(ctx, w.d, messages("x", nil)), dc.NotFound)
		}
		w.ok(w.endTrash(1, true))
		w.refused(w.endTrash(1, false), dc.Conflict)
		w.equal(w.stat().Total().Messages, uint64(9))
		w.equal(len(w.drain()), 6)
		w.ok(w.Drop(ctx, w.d, false))
		w.ok(w.endTrash(2, false))
		time.Sleep(time.Minute)
		w.equal(w.rows("TPDGF"), 0)
	})
}

func TestSafeguardsNeedAFinalizedCluster(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.Release011.Store(true)
		w.refused(w.SetSafeguards(w.t.Context(), w.d, client.SafeguardChange{Trash: new(time.Hour)}), dc.Unsupported)
	})
}
