package topic_test

import (
	"bytes"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func runOf(partition uint32, seq *command.TopicSequence, ms ...message.Message) client.Run {
	return client.Run{Partition: partition, Sequence: seq, Messages: func(yield func(*message.Message, error) bool) {
		for _, m := range ms {
			if !yield(&m, nil) {
				return
			}
		}
	}}
}

// produce appends n messages to partition 1 as a user's producer.
func (w *world) produce(uid uint32, producer uint64, epoch, first uint32, n int) (uint64, error) {
	ctx := dc.WithPrincipal(w.t.Context(), dc.Principal{UID: uid})
	seq := &command.TopicSequence{Producer: producer, Epoch: epoch, First: first, Uid: 1}
	return w.Append(ctx, w.d, runOf(1, seq, make([]message.Message, n)...))
}

func TestAProducersRetryGetsTheFirstAnswer(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		w.loseAnswers("Change")
		for i, step := range []struct {
			uid, epoch, first uint32
			n                 int
			offset            uint64
			refused           dc.Kind
		}{
			{1, 0, 0, 2, 0, 0},
			{1, 0, 0, 2, 0, 0},
			{1, 0, 0, 3, 0, dc.Range}, // not the same batch
			{1, 0, 3, 1, 0, dc.Range},
			{1, 0, 2, 1, 2, 0},
			{1, 0, 3, 1, 3, 0},
			{1, 0, 4, 1, 4, 0},
			{1, 0, 5, 1, 5, 0},
			{1, 0, 0, 2, 0, 0}, // the fifth from the end
			{1, 0, 6, 1, 6, 0},
			{1, 0, 0, 2, 0, dc.Range}, // the sixth
			{2, 0, 6, 1, 7, 0},        // another user's is no duplicate,
			{2, 9, 0, 1, 8, 0},        // and does not fence
			{1, 0, 7, 1, 9, 0},
			{1, 1, 8, 1, 0, dc.Range}, // a new epoch begins with 0
			{1, 1, 0, 2, 10, 0},
			{1, 1, 7, 1, 0, dc.Range},
			{1, 0, 8, 1, 0, dc.Stale},
			{3, 0, math.MaxInt32 - 1, 3, 12, 0},
			{3, 0, 1, 1, 15, 0},
			{3, 0, math.MaxInt32 - 1, 3, 12, 0},
		} {
			offset, err := w.produce(step.uid, 77, step.epoch, step.first, step.n)
			if offset != step.offset || (err != nil) != (step.refused != 0) ||
				err != nil && dc.KindOf(err) != step.refused {
				t.Fatalf("step %d, %+v: got offset %d, %v", i, step, offset, err)
			}
			w.Elect()
		}
		w.equal(w.stat().Partitions[1].Next, uint64(16))
	})
}

func TestProducersAreForgottenInTimeAndBeyondTheLimit(t *testing.T) {
	inWorld(t, 2, func(w *world) {
		first := func(uid uint32, producer uint64) uint64 {
			offset, err := w.produce(uid, producer, 0, 0, 1)
			w.ok(err)
			return offset
		}
		w.equal([]uint64{first(1, 0), first(2, 0)}, []uint64{0, 1})
		for i := range uint64(8) { // these share a row
			first(2, (i+1)*dc.MaxKafkaProducers)
		}
		w.equal([]uint64{first(1, 0), first(2, dc.MaxKafkaProducers), first(2, 0)}, []uint64{0, 2, 10})
		w.equal(w.rows("N"), 2)
		time.Sleep(dc.TopicProducerAge - time.Hour)
		w.equal(first(1, 0), uint64(0))
		time.Sleep(2 * time.Hour)
		w.equal(w.rows("N"), 0)
		w.equal(first(1, 0), uint64(11))
		w.ok(w.Drop(w.t.Context(), w.d, false))
		time.Sleep(time.Minute)
		w.equal(w.rows("N"), 0)
	})
}

func TestARefusedRunLeavesNothingAndKeepsItsSequenceNumber(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		large := slices.Repeat([]message.Message{{Value: bytes.Repeat([]byte("x"), 50*dc.KiB)}}, 5)
		try := func(first uint32, ms ...message.Message) error {
			_, err := w.Append(w.t.Context(), w.d, runOf(0, &command.TopicSequence{First: first}, ms...))
			return err
		}
		w.ok(try(0, large...))
		w.refused(try(5, append(large, message.Message{Value: make([]byte, 2*dc.MiB)})...), dc.TooLarge)
		w.set(func(s *client.TopicSettings) { s.Key = ".id" })
		w.refused(try(5, message.Message{Value: []byte("{}")}), dc.Invalid)
		w.ok(try(5, message.Message{Value: []byte(`{"id":7}`)}))
		got := w.fetch(client.TopicCursor{})
		w.equal([]any{len(got), string(got[5].Key)}, []any{6, "7"})

		w.Release012.Store(true)
		w.refused(try(6, got[5]), dc.Unsupported)
		got[5].Flags = message.ZeroTimestamp
		w.refused(w.Publish(w.t.Context(), w.d, []client.Outgoing{{Message: got[5]}}), dc.Unsupported)
	})
}

func TestCompactionTellsNullFromEmpty(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.set(func(s *client.TopicSettings) { s.Compact = time.Minute })
		_, err := w.Append(w.t.Context(), w.d, runOf(0, nil,
			message.Message{Flags: message.EmptyKey, Value: []byte("old")},
			message.Message{Flags: message.EmptyKey, Value: []byte("new")},
			message.Message{Key: []byte("empty"), Flags: message.EmptyValue},
			message.Message{Key: []byte("null"), Flags: message.NullValue}))
		w.ok(err)
		time.Sleep(dc.TopicTombstoneAge + time.Hour)
		w.publish("z=1")
		time.Sleep(time.Hour)
		var offsets []uint64
		for _, m := range w.fetch(client.TopicCursor{}) {
			offsets = append(offsets, m.Offset)
		}
		w.equal(offsets, []uint64{1, 2, 4})
	})
}

// fill publishes about so many MiB, with timestamps that mostly grow from a time on. Some have none.
func (w *world) fill(r *rand.Rand, mib int, fromMs int64) {
	for i := range int64(mib * 32) {
		out := make([]client.Outgoing, 8)
		for j := range out {
			m := &out[j].Message
			m.Key, m.Value = []byte{byte(r.IntN(256)), byte(r.IntN(16))}, make([]byte, 4*dc.KiB)
			for k := range 1024 {
				m.Value[k] = byte('a' + r.IntN(26))
			}
			if fromMs != 0 {
				m.TimestampMs = fromMs + 100*i + r.Int64N(1000)
			}
		}
		w.send(out)
		time.Sleep(time.Millisecond)
	}
}

// search checks a search by timestamp against all messages, and returns how many calls it took.
func (w *world) search(all []message.Message, ms int64) (calls int) {
	w.t.Helper()
	w.Tamper = func(request any) {
		if _, ok := request.(*dcpb.TopicFetchRequest); ok {
			calls++
		}
	}
	offset, found, err := w.FindTimestamp(w.t.Context(), w.d, 0, ms)
	w.ok(err)
	want := []int64{-1, -1}
	if i := slices.IndexFunc(all, func(m message.Message) bool { return m.Timestamp() >= ms }); i >= 0 {
		want = []int64{int64(all[i].Offset), all[i].Timestamp()}
	}
	w.equal([]int64{offset, found}, want)
	return calls
}

func TestASearchByTimestampIsExactAndReadsLittle(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		r := rand.New(rand.NewPCG(1, 2))
		check := func(maxCalls int) {
			t.Helper()
			synctest.Wait()
			all := w.fetch(client.TopicCursor{})
			times := []int64{math.MaxInt64, 0}
			for range 20 {
				times = append(times, all[r.IntN(len(all))].Timestamp()+r.Int64N(2))
			}
			for _, ms := range times {
				if calls := w.search(all, ms); calls > maxCalls {
					t.Fatalf("the search for %d took %d calls", ms, calls)
				}
			}
		}
		w.fill(r, 4, 1_000_000)
		w.fill(r, 1, 5_000) // history that is loaded late
		w.fill(r, 2, 0)
		check(1)
		w.set(func(s *client.TopicSettings) { s.Compact = time.Minute })
		time.Sleep(time.Hour)
		w.fill(r, 2, time.Now().UnixMilli())
		check(1)
		w.set(func(s *client.TopicSettings) { s.RetentionBytes = 6 * dc.MiB })
		time.Sleep(time.Minute)
		check(8)
	})
}

func TestASearchReadsMessagesOfAnEarlierReleaseOnce(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		r := rand.New(rand.NewPCG(1, 2))
		w.Release012.Store(true)
		w.fill(r, 12, 1_000_000)
		w.Release012.Store(false)
		w.fill(r, 4, 2_000_000)
		all := w.fetch(client.TopicCursor{})
		if first, second := w.search(all, 2_010_000), w.search(all, 2_009_000); first < 12 || second > 5 {
			t.Errorf("the searches took %d and %d calls", first, second)
		}
		for i := 0; i < len(all); i += 199 {
			w.search(all, all[i].Timestamp())
		}
	})
}

func TestAwaitGrowthOutlastsLeadersAndEndsWithAMessage(t *testing.T) {
	inWorld(t, 3, func(w *world) {
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Hour)
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- w.AwaitGrowth(ctx, w.d, map[uint32]client.Bounds{0: {}, 2: {}}) }()
		for _, p := range []uint32{1, 2} {
			time.Sleep(time.Minute)
			w.Elect()
			time.Sleep(time.Minute + 300*time.Millisecond)
			w.equal(len(done), 0)
			_, err := w.Append(ctx, w.d, runOf(p, nil, message.Message{}))
			w.ok(err)
		}
		synctest.Wait()
		w.equal(len(done), 1)
		w.ok(<-done)
	})
}
