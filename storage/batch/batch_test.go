package batch_test

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"missingos/srv/dc/message"
	"missingos/storage/batch"
)

func draw(t *rapid.T) (f message.Framing, messages []message.Message, encoded []byte) {
	b := batch.Builder{Head: batch.Head{Framing: message.Framing(rapid.IntRange(0, 2).Draw(t, "framing"))}}
	for range rapid.IntRange(1, 8).Draw(t, "messages") {
		gap := rapid.Uint64Range(0, 3).Draw(t, "gap")
		m := message.Message{
			Offset: b.Span + gap, Key: []byte(rapid.String().Draw(t, "key")), Priority: rapid.Uint8Range(0, 9).Draw(t, "priority"),
			Value:   bytes.Repeat(rapid.SliceOf(rapid.Byte()).Draw(t, "value"), rapid.IntRange(1, 50).Draw(t, "times")),
			Headers: rapid.SliceOfN(rapid.Make[message.Header](), 0, 2).Draw(t, "headers"), TimestampMs: rapid.Int64Range(-1e12, 1e13).Draw(t, "timestamp"),
		}
		if m.Flags = message.Flags(rapid.Uint8Range(0, 127).Draw(t, "flags")); message.NeedsList(m.Headers) {
			m.Flags |= message.HeaderList
		}
		b.Skip(gap)
		b.Add(&m)
		messages = append(messages, m)
	}
	return b.Framing, messages, b.Finish(true)
}

func TestABatchGivesBackWhatWentInAndKnowsItsSize(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		f, want, encoded := draw(t)
		var got []message.Message
		err := batch.Each(encoded, 0, func(m *message.Message) bool { got = append(got, *m); return true })
		if diff := cmp.Diff(got, want, cmpopts.EquateEmpty()); err != nil || diff != "" {
			t.Fatal(err, diff)
		}
		head, _ := batch.ReadHead(encoded)
		latest := int64(0)
		for _, m := range want {
			m.TimeMs = 5e12
			if latest = max(latest, m.Timestamp()); batch.LatestMs(encoded, 5e12) < uint64(latest) {
				t.Fatalf("the head hides the timestamp %d", latest)
			}
		}
		text, _ := batch.Render(nil, encoded)
		if head.LogBytes != uint64(len(text)) {
			t.Fatalf("%+v takes %d bytes", head, len(text))
		}
		for line := range bytes.Lines(text) {
			if f == message.JSON && !json.Valid(line) {
				t.Fatalf("not JSON: %q", line)
			}
		}
	})
}

func TestABatchThatIsCutShortIsRefused(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		_, _, encoded := draw(t)
		if _, err := batch.Render(nil, encoded[:rapid.IntRange(0, len(encoded)-1).Draw(t, "length")]); err == nil {
			t.Fatal("it was read")
		}
	})
}

func TestABatchIsCompressedIfThatIsAskedForAndPays(t *testing.T) {
	text, noise := bytes.Repeat([]byte("order 17 "), 500), make([]byte, 4500)
	_, _ = rand.Read(noise) // it never fails
	stored := func(value []byte, compress bool) []byte {
		var b batch.Builder
		b.Add(&message.Message{Value: value})
		return b.Finish(compress)
	}
	if got := len(stored(text, true)); got > len(text)/10 {
		t.Errorf("%d bytes of text take %d", len(text), got)
	}
	if !bytes.HasSuffix(stored(text, false), text) || !bytes.Equal(stored(noise, true), stored(noise, false)) {
		t.Error("compressed unasked, or in vain")
	}
}

func TestABatchOfAnEarlierReleaseIsOpenedForItsTimestamps(t *testing.T) {
	b := batch.Builder{OmitTimes: true}
	for range 2 {
		b.Add(&message.Message{Value: []byte("a"), TimestampMs: 100})
		b.Add(&message.Message{})
		old := b.Finish(false)
		if want := []byte{0, 2, 2, 3, 16, 100, 1, 'a', 0, 0}; !bytes.Equal(old, want) {
			t.Errorf("got %v, want %v", old, want)
		}
		if early, late := batch.LatestMs(old, 50), batch.LatestMs(old, 200); early != 100 || late != 200 {
			t.Errorf("the latest timestamps are %d and %d", early, late)
		}
	}
}
