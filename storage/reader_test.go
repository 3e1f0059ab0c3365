package storage

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
)

// Few keys, so that each has more versions than a scan steps over; and such keys that the one before another is hard to name.
func TestScansGiveTheNewestOfManyVersions(t *testing.T) {
	keys := []string{"\x00", "\x00\x00", "a", "a\x00", "a\x00\xff", "a\x01", "a" + string(bytes.Repeat([]byte{0xff}, MaxRowKeyBytes-1)), "b", "b\x00\x00", "c"}
	for _, writeAfter := range []time.Duration{0, time.Hour} {
		cfg := testConfig(t)
		cfg.WriteAfter = writeAfter
		s := mustOpen(t, t.TempDir(), cfg)
		dice, rows := rand.New(rand.NewPCG(1, 1)), map[string]string{}
		var old *Pinned
		var oldRows map[string]string
		for i := 1; i <= 600; i++ {
			key := keys[dice.IntN(len(keys))]
			line := fmt.Sprint("set ", key, " ", i)
			if rows[key] = fmt.Sprint(i); dice.IntN(2) == 0 {
				line = "del " + key
				delete(rows, key)
			}
			s.Apply([]Entry{entry(i, line)})
			now, err := s.Pin()
			if err != nil {
				t.Fatal(err)
			}
			span := Span{Start: []byte(keys[dice.IntN(len(keys))]), Reverse: dice.IntN(3) > 0}
			if end := keys[dice.IntN(len(keys))]; end >= string(span.Start) {
				span.End = []byte(end)
			}
			wantScan(t, now, span, rows)
			if old != nil {
				wantScan(t, old, span, oldRows)
			}
			if i != 400 {
				now.Release()
			} else {
				old, oldRows = now, maps.Clone(rows)
			}
		}
		old.Release()
		mustClose(t, s)
	}
}

func wantScan(t *testing.T, p *Pinned, s Span, rows map[string]string) {
	t.Helper()
	var got, want []string
	for _, key := range slices.Sorted(maps.Keys(rows)) {
		if key >= string(s.Start) && (s.End == nil || key < string(s.End)) {
			want = append(want, fmt.Sprintf("%.4q=%s", key, rows[key]))
		}
	}
	if s.Reverse {
		slices.Reverse(want)
	}
	err := p.View(func(r Reader) error {
		for key, value := range r.Scan(s) {
			got = append(got, fmt.Sprintf("%.4q=%s", string(key), value))
		}
		return nil
	})
	if diff := cmp.Diff(got, want); err != nil || diff != "" {
		t.Errorf("after entry %d, from %.4q to %.4q, reverse %v: %v\n%s", p.Index, s.Start, s.End, s.Reverse, err, diff)
	}
}

// Nothing counts Badger's steps, so this takes the thread's processor time. It was some hundred times as much.
func TestAScanPaysNeitherForOldVersionsNorForDeletedRowsBeyondItsSpan(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	s := mustOpen(t, t.TempDir(), testConfig(t))
	defer mustClose(t, s)
	now := func() time.Duration {
		var ts unix.Timespec
		_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts)
		return time.Duration(ts.Nano())
	}
	cost := func(entries int) map[bool]time.Duration {
		for i := int(s.Applied()) + 1; i <= entries; i++ {
			s.Apply([]Entry{entry(i, "set k3 live", "del k4", fmt.Sprint("del k1.", i), fmt.Sprint("del k6.", i))})
		}
		least := map[bool]time.Duration{false: time.Hour, true: time.Hour}
		for i := range 40 {
			began, reverse := now(), i%2 == 0
			_ = s.View(func(r Reader) error {
				for range r.Scan(Span{Start: []byte("k2"), End: []byte("k5"), Reverse: reverse}) {
				}
				return nil
			})
			least[reverse] = min(least[reverse], now()-began)
		}
		return least
	}
	early := cost(2 * 16)
	for reverse, late := range cost(10_000) {
		if late > 20*early[reverse] {
			t.Errorf("reverse %v: it takes %v, and took %v", reverse, late, early[reverse])
		}
	}
}

// spans is a base without rows that notes what it is asked for.
type spans struct {
	Reader
	asked []Span
}

func (s *spans) Scan(span Span) iter.Seq2[[]byte, []byte] {
	s.asked = append(s.asked, span)
	return func(func([]byte, []byte) bool) {}
}

func TestAScanBackwardsAsksTheBaseOnlyAsFarAsTheNearestWrittenRow(t *testing.T) {
	base := &spans{}
	o := &overlay{base: base}
	o.set([]byte("b"), nil)
	o.set([]byte("c"), nil)
	o.drop([]byte("d"))
	o.scan(Span{Start: []byte("a"), End: []byte("e"), Reverse: true}, func(_, _ []byte) bool { return false })
	if diff := cmp.Diff(base.asked, []Span{{Start: []byte("c"), End: []byte("e"), Reverse: true}}); diff != "" {
		t.Error(diff)
	}
}
