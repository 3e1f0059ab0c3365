package topic_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/topic/topictest"
	"missingos/storage"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A world has the topic t, with the consumer group g, and a client.
type world struct {
	*topictest.World
	*client.Topics
	t *testing.T
	d client.Descriptor
}

// inWorld runs a test in virtual time.
func inWorld(t *testing.T, partitions int, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{World: topictest.New(t), t: t}
		w.Topics = w.Client(1)
		w = w.another("t")
		w.set(func(s *client.TopicSettings) { s.Partitions, s.SegmentBytes = partitions, dc.MinTopicSegmentBytes })
		test(w)
	})
}

// another is the same world seen from a new topic.
func (w *world) another(name string) *world {
	d, err := w.Create(w.t.Context(), name, 0o755)
	w.ok(err)
	w.ok(w.CreateGroup(w.t.Context(), d, "g"))
	return &world{w.World, w.Topics, w.t, d}
}

func (w *world) ok(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) refused(err error, kind dc.Kind) {
	w.t.Helper()
	if !errors.Is(err, kind) {
		w.t.Errorf("got %v, want %v", err, kind)
	}
}

func (w *world) equal(got, want any) {
	w.t.Helper()
	if diff := cmp.Diff(got, want); diff != "" {
		w.t.Fatalf("-got +want:\n%.2000s", diff)
	}
}

func (w *world) set(edit func(*client.TopicSettings)) {
	w.t.Helper()
	w.ok(w.Set(w.t.Context(), w.d, func(s *client.TopicSettings) error { edit(s); return nil }))
}

// messages makes one of each word; what is before an = is its key, and each ! raises its priority.
func messages(words string, h *client.Handling) (out []client.Outgoing) {
	for word := range strings.FieldsSeq(words) {
		m := message.Message{Value: []byte(word), Priority: uint8(strings.Count(word, "!"))}
		if key, _, ok := strings.Cut(word, "="); ok {
			m.Key = []byte(key)
		}
		out = append(out, client.Outgoing{Message: m, Handling: h})
	}
	return out
}

func (w *world) send(ms []client.Outgoing) []client.Outgoing {
	w.t.Helper()
	w.ok(w.Publish(w.t.Context(), w.d, ms))
	return ms
}

func (w *world) publish(words string) []client.Outgoing {
	w.t.Helper()
	return w.send(messages(words, nil))
}

func (w *world) stat() client.TopicStat {
	w.t.Helper()
	st, err := w.Stat(w.t.Context(), w.d)
	w.ok(err)
	return st
}

func (w *world) fetch(c client.TopicCursor) (all []message.Message) {
	w.t.Helper()
	for more, err := true, error(nil); more; w.ok(err) {
		more, err = w.Fetch(w.t.Context(), w.d, &c, func(ms []message.Message, _ message.Framing) error {
			all = append(all, ms...)
			return nil
		})
	}
	return all
}

func words(ms []message.Message) string {
	var values []string
	for _, m := range ms {
		values = append(values, string(m.Value))
	}
	return strings.Join(values, " ")
}

// logs has the values of each partition, with bars between those.
func (w *world) logs() string {
	w.t.Helper()
	var all []string
	for p := range w.stat().Partitions {
		all = append(all, words(w.fetch(client.TopicCursor{Partition: uint32(p)})))
	}
	return strings.Join(all, "|")
}

// rows counts those of all groups that begin with one of some letters.
func (w *world) rows(kinds string) (n int) {
	synctest.Wait()
	for _, r := range w.Replica {
		w.ok(r.Local(func(rd storage.Reader) error {
			for k := range rd.Scan(storage.Span{}) {
				n += strings.Count(kinds, string(k[:1]))
			}
			return nil
		}))
	}
	return n
}

// loseAnswers has every other call of some methods seem to fail.
func (w *world) loseAnswers(methods ...string) {
	calls := make([]atomic.Int64, len(methods))
	w.LoseAnswer.Store(new(func(method string) bool {
		for i, m := range methods {
			if strings.HasSuffix(method, m) {
				return calls[i].Add(1)%2 == 1
			}
		}
		return false
	}))
}

func TestADroppedTopicLeavesNothingInAnyGroup(t *testing.T) {
	inWorld(t, 4, func(w *world) {
		ctx := w.t.Context()
		for i := range 1200 {
			w.send(messages(strings.Repeat("x", 200), &client.Handling{ID: fmt.Sprint(i), Delay: time.Duration(i%2) * time.Minute}))
		}
		w.take(10)
		w.refused(w.Consumer(w.d, "other").Wait(ctx), dc.NotFound)
		followed := make(chan error)
		go func() {
			followed <- w.Follow(ctx, w.d, nil, true, func([]message.Message, message.Framing) error { return nil })
		}()
		synctest.Wait()
		w.refused(w.Drop(ctx, w.d, true), dc.NotEmpty)
		w.ok(w.Drop(ctx, w.d, false))
		w.refused(<-followed, dc.NotFound)
		for range 4 {
			w.refused(w.Publish(ctx, w.d, messages("x", nil)), dc.NotFound)
		}
		time.Sleep(2 * dc.TopicDedupe)
		w.equal(w.rows("PIDNGFWXQ"), 0)
		w.equal(w.another("t").logs(), "")
	})
}

func TestATemporaryTopicGoesByItself(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		for range 3 {
			w.set(func(s *client.TopicSettings) { s.Temporary = time.Minute })
			time.Sleep(50 * time.Second)
		}
		w.Elect()
		time.Sleep(11 * time.Second)
		_, err := w.Topic(w.t.Context(), "t")
		w.refused(err, dc.NotFound)
	})
}

func TestBadRequestsAreRefused(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		ctx, long := w.t.Context(), strings.Repeat("x", dc.MaxValueBytes+1)
		for _, c := range []struct {
			m    client.Outgoing
			want dc.Kind
		}{
			{client.Outgoing{Message: message.Message{Value: []byte("a\nb")}}, dc.Invalid},
			{client.Outgoing{Message: message.Message{Value: []byte(long)}}, dc.TooLarge},
			{client.Outgoing{Message: message.Message{Key: []byte(long)}}, dc.TooLarge},
			{client.Outgoing{Message: message.Message{Headers: []message.Header{{Name: long}}}}, dc.TooLarge},
			{client.Outgoing{Message: message.Message{Priority: 10}}, dc.Invalid},
			{client.Outgoing{Handling: &client.Handling{ID: long}}, dc.TooLarge},
			{client.Outgoing{Handling: &client.Handling{ToPartition: new(uint32(2))}}, dc.Invalid},
			{client.Outgoing{Handling: &client.Handling{Delay: 2 * dc.MaxTopicDelay}}, dc.Invalid},
			{client.Outgoing{Handling: &client.Handling{Due: time.Now().Add(2 * dc.MaxTopicDelay)}}, dc.Invalid},
		} {
			w.refused(w.Publish(ctx, w.d, append(messages("good", nil), c.m)), c.want)
		}
		w.equal(w.logs(), "|")
		for _, name := range []string{"", ".", ".dc", "a/b", "\xff", long[:256]} {
			if err := w.CreateGroup(ctx, w.d, name); err == nil {
				t.Errorf("group %q was made", name)
			}
		}
		w.refused(w.Settle(ctx, w.d, "none", client.TopicAck, 0, client.TopicLease{}), dc.NotFound)
		w.refused(w.Settle(ctx, w.d, "g", client.TopicAck, 0, client.TopicLease{Partition: 9}), dc.Invalid)
	})
}
