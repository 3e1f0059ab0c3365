package topic_test

import (
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc/message"
)

func TestOnlyChangesOfLeasedSettingsWait(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		ctx, holder := w.t.Context(), w.Client(2)
		// use compares what the holder keeps with what the leader has.
		use := func() {
			got, err := holder.LeasedSettings(ctx, w.d)
			w.ok(err)
			s, err := w.Settings(ctx, w.d)
			w.ok(err)
			w.equal(got, client.TopicSettings{
				Partitions: s.Partitions, Framing: s.Framing, HoldUnterminated: s.HoldUnterminated,
			})
			kept, _, err := holder.LeasedGroup(ctx, w.d, "g")
			w.ok(err)
			group, err := w.GroupSettings(ctx, w.d, "g")
			w.ok(err)
			w.equal(kept, group)
		}
		set := func(edit func(*client.TopicSettings)) func() { return func() { w.set(edit) } }
		visibility := func() { w.ok(w.SetGroup(ctx, w.d, "g", client.GroupSettings{Visibility: new(time.Hour)})) }
		for _, c := range []struct {
			name   string
			change func()
			waits  bool
		}{
			{"retention", set(func(s *client.TopicSettings) { s.Retention = time.Hour }), false},
			{"framing", set(func(s *client.TopicSettings) { s.Framing = message.JSON }), true},
			{"the same framing", set(func(s *client.TopicSettings) { s.Framing = message.JSON }), false},
			{"unterminated", set(func(s *client.TopicSettings) { s.HoldUnterminated = true }), true},
			{"visibility", visibility, true},
			{"the same visibility", visibility, false},
			{"seek", func() { w.ok(w.Seek(ctx, w.d, "g", []client.TopicCursor{{}})) }, false},
			{"another group", func() { w.ok(w.CreateGroup(ctx, w.d, "other")) }, false},
			{"partitions", set(func(s *client.TopicSettings) { s.Partitions = 2 }), true},
			{"temporary", set(func(s *client.TopicSettings) { s.Temporary = time.Hour }), true},
		} {
			for range 20 {
				time.Sleep(100 * time.Millisecond)
				use()
			}
			began := time.Now()
			c.change()
			if waited := time.Since(began); (waited > 0) != c.waits {
				w.t.Errorf("%s has waited %v", c.name, waited)
			}
			use()
		}
	})
}
