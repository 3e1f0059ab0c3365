package topic_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

func TestFollowersHearEverythingOnceOverLeaderChangesAndGrowth(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		ctx, cancel := context.WithCancel(w.t.Context())
		var heard, want []message.Message
		done := make(chan error)
		go func() {
			done <- w.Client(2).Follow(ctx, w.d, nil, true, func(ms []message.Message, _ message.Framing) error {
				heard = append(heard, ms...)
				return nil
			})
		}()
		for i := range 30 {
			if i%10 == 5 {
				w.Elect()
				w.set(func(s *client.TopicSettings) { s.Partitions += 2 })
			}
			want = append(want, w.publish(fmt.Sprint(i))[0].Message)
			time.Sleep(20 * time.Second)
		}
		cancel()
		w.equal(dc.KindOf(<-done), dc.Interrupted)
		w.equal(words(heard), words(want))
	})
}

func TestOldMessagesGoWhoeverLeadsOrHoldsThem(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("held unseen")
		w.settle(client.TopicExtend, time.Hour, w.next())
		time.Sleep(time.Minute)
		w.publish("new")
		w.set(func(s *client.TopicSettings) { s.Retention = 2 * time.Minute })
		time.Sleep(58 * time.Second)
		w.equal(w.logs(), "held unseen new")
		w.Elect()
		time.Sleep(4 * time.Second)
		w.equal(w.logs(), "new")
		w.equal(words(w.drain()), "new")
		_, err := w.Fetch(w.t.Context(), w.d, &client.TopicCursor{Offset: 1, Exact: true}, nil)
		w.refused(err, dc.Stale)
		time.Sleep(2 * time.Hour)
		g := w.group()
		w.equal([]any{w.logs(), g.Expired, g.Total.Lag, len(w.drain())}, []any{"", uint64(2), uint64(0), 0})
	})
}

func TestCompactionKeepsTheLastOfEachKeyAndTombstonesForADay(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.set(func(s *client.TopicSettings) { s.Compact = time.Minute })
		w.refused(w.Publish(w.t.Context(), w.d, messages("keyless", nil)), dc.Invalid)
		w.publish("a=1 b=1 a=2 c=1")
		w.send([]client.Outgoing{{Message: message.Message{Key: []byte("c")}}})
		time.Sleep(3 * time.Minute)
		w.equal(w.logs(), "b=1 a=2 ")
		time.Sleep(dc.TopicTombstoneAge)
		w.publish("b=2")
		time.Sleep(3 * time.Minute)
		got := w.drain()
		w.equal([]any{words(got), got[0].Offset, got[1].Offset, w.group().Total.Lag}, []any{"a=2 b=2", uint64(2), uint64(5), uint64(0)})
	})
}

func TestACompactionWithoutRoomIsDoneLater(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.publish("a=1 a=2")
		w.Full.Store(uint64(w.d.Group))
		w.set(func(s *client.TopicSettings) { s.Compact = time.Second })
		time.Sleep(time.Minute)
		w.equal(w.logs(), "a=1 a=2")
		w.Full.Store(0)
		time.Sleep(time.Hour)
		w.equal(w.logs(), "a=2")
	})
}

// An opening is the file `log` as somebody found it.
type opening struct {
	from client.TopicByte
	text string
}

func (w *world) read(from client.TopicByte) (text string, err error) {
	for {
		b, err := w.Read(w.t.Context(), w.d, from, dc.MiB, nil)
		if err != nil || len(b) == 0 {
			return text, err
		}
		text, from.At = text+string(b), from.At+int64(len(b))
	}
}

// Random publishes, retention and compaction over many segments. What is kept is what was published, the same by offset, byte and time, and whoever
// has opened the log earlier reads what it had then or is told that it is gone.
func TestLogAgainstAModel(t *testing.T) {
	for seed := range uint64(12) {
		inWorld(t, 1, func(w *world) {
			w.t.Log("seed", seed)
			dice, filler := rand.New(rand.NewPCG(seed, 0)), noise()
			w.set(func(s *client.TopicSettings) {
				s.Framing, s.Compact, s.RetentionBytes = message.Framing(seed%3), time.Duration(seed%2)*5*time.Second, seed/6*100_000
			})
			var published []client.Outgoing
			var openings []opening
			for step := range 25 {
				for range dice.IntN(8) {
					var text string
					for range 1 + dice.IntN(8) {
						text += fmt.Sprintf("%d=%s ", dice.IntN(150), filler[dice.IntN(100_000):][:dice.IntN(2000)])
					}
					published = append(published, w.publish(text)...)
				}
				if time.Sleep(time.Duration(dice.IntN(4)) * time.Second); step%7 == 0 {
					w.Elect()
				}
				synctest.Wait()
				openings = append(openings, w.checkLog(published, dice))
				old := openings[dice.IntN(len(openings))]
				skip := dice.IntN(len(old.text) + 1)
				old.from.At += int64(skip)
				if text, err := w.read(old.from); !errors.Is(err, dc.Stale) && !strings.HasPrefix(text, old.text[skip:]) {
					w.t.Fatalf("an open log has changed at %+v: %v", old.from, err)
				}
			}
			time.Sleep(time.Minute)
			p := w.stat().Partitions[0]
			w.equal([]bool{p.Compactions > 0, p.First > 0}, []bool{seed%2 == 1, seed >= 6})
		})
	}
}

func (w *world) checkLog(published []client.Outgoing, dice *rand.Rand) opening {
	st, kept := w.stat(), w.fetch(client.TopicCursor{})
	p := st.Partitions[0]
	var want []byte
	rest := kept
	for _, m := range published[p.First:] {
		superseded := func(later client.Outgoing) bool { return string(later.Key) == string(m.Key) }
		if len(rest) > 0 && rest[0].Offset == m.Offset && string(rest[0].Value) == string(m.Value) {
			want, rest = st.Settings.Framing.Append(want, &m.Message), rest[1:]
		} else if st.Settings.Compact == 0 || !slices.ContainsFunc(published[m.Offset+1:], superseded) {
			w.t.Fatalf("message %d is missing", m.Offset)
		}
	}
	from := client.TopicByte{At: p.FirstByte, Compactions: p.Compactions}
	text, err := w.read(from)
	w.ok(err)
	w.equal([]any{text == string(want), len(rest), int(p.NextByte - p.FirstByte), int(p.Messages)}, []any{true, 0, len(want), len(kept)})
	if len(kept) > 0 {
		i := dice.IntN(len(kept))
		w.equal(len(w.fetch(client.TopicCursor{Offset: kept[i].Offset})), len(kept)-i)
		offset, err := w.Find(w.t.Context(), w.d, 0, time.UnixMilli(kept[i].TimeMs))
		w.ok(err)
		w.equal(len(w.fetch(client.TopicCursor{Offset: offset})), len(kept)-slices.IndexFunc(kept, func(m message.Message) bool { return m.TimeMs == kept[i].TimeMs }))
	}
	return opening{from, text}
}
