package storage

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"missingos/srv/dc"
)

func gatheringConfig(t testing.TB) Config {
	cfg := testConfig(t)
	cfg.WriteAfter, cfg.CacheBytes = time.Hour, 2*dc.KiB
	return cfg
}

// picture is what a view shows by scans in both directions and by single reads.
func picture(t testing.TB, view func(func(Reader) error) error) string {
	var b strings.Builder
	err := view(func(r Reader) error {
		for _, s := range []Span{{Start: []byte("k")}, {Start: []byte("k2"), End: []byte("k7"), Reverse: true}} {
			for k, v := range r.Scan(s) {
				fmt.Fprintf(&b, "%s=%x ", k, v)
			}
		}
		for i := 0; i < 200; i += 7 {
			v, ok := r.Get(fmt.Append(nil, "k", i))
			fmt.Fprintf(&b, "%x %v ", v, ok)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	return b.String()
}

func smallChanges(dice *rand.Rand, i int) Entry {
	var lines []string
	for range dice.IntN(12) { // an entry without commands ends a group
		key := fmt.Sprint("k", dice.IntN(200))
		lines = append(lines, []string{"del " + key, "add " + key + " 1", fmt.Sprint("set ", key, " ", i), "add " + key + " 2"}[dice.IntN(4)])
	}
	if dice.IntN(20) == 0 {
		lines = append(lines, fmt.Sprint("clear k", dice.IntN(20)), "append 1 100")
	}
	return entry(i, lines...)
}

// Views, also those that are held while entries follow, and a process that is killed, beside a shard that writes everything at once.
func TestRecentRowsChangeNothingThatIsSeen(t *testing.T) {
	dice := rand.New(rand.NewPCG(3, 4))
	s, want := mustOpen(t, t.TempDir(), gatheringConfig(t)), mustOpen(t, t.TempDir(), testConfig(t))
	defer func() { mustClose(t, s); mustClose(t, want) }()
	var entries []Entry
	var held *Pinned
	var heldShows string
	gathered, replayed := 0, 0
	for i := 1; i <= 1000; i++ {
		entries = append(entries, smallChanges(dice, i))
		if got, want := fmt.Sprint(s.Apply(entries[i-1:])), fmt.Sprint(want.Apply(entries[i-1:])); got != want {
			t.Fatalf("entry %d is answered %s, want %s", i, got, want)
		}
		now := picture(t, want.View)
		if picture(t, s.View) != now || held != nil && picture(t, held.View) != heldShows {
			t.Fatalf("a view differs after entry %d", i)
		}
		if s.hasRecent() {
			gathered++
		}
		switch n := dice.IntN(100); {
		case n < 10 && held != nil:
			held.Release()
			held = nil
		case n < 5:
			held, _ = s.Pin()
			heldShows = now
		case n == 10:
			if err := s.Checkpoint(); err != nil || s.Durable().Index != dc.Index(i) {
				t.Fatalf("the checkpoint after entry %d is of %d, %v", i, s.Durable().Index, err)
			}
		case n == 11 && held == nil:
			dir := clone(t, s.dir)
			mustClose(t, s)
			s = mustOpen(t, dir, gatheringConfig(t))
			replayed += i - int(s.Applied())
			if s.Apply(entries[s.Applied():]); mustHash(t, s) != mustHash(t, want) {
				t.Fatalf("the state differs after a kill at entry %d", i)
			}
		}
	}
	if held != nil {
		held.Release()
	}
	if gathered < 500 || replayed == 0 || mustHash(t, s) != mustHash(t, want) {
		t.Errorf("%d entries were gathered and %d replayed; or the state differs at the end", gathered, replayed)
	}
}

func TestRecentRowsAreWrittenInTimeAndForWhoNeedsThem(t *testing.T) {
	for name, need := range map[string]func(*Shard){
		"a hold": func(s *Shard) {
			h, err := s.Hold(0, 0)
			if err != nil || h.Index != 2 {
				t.Fatalf("held %v, %v", h, err)
			}
			h.Release()
		},
		"the shelf": func(s *Shard) { s.used = false; s.shelve() },
		"the time": func(s *Shard) {
			s.writer.set(0, func() { _ = s.writeRecent() })
			for deadline := time.Now().Add(time.Minute); s.hasRecent() && time.Now().Before(deadline); {
				time.Sleep(time.Millisecond)
			}
		},
	} {
		s := mustOpen(t, t.TempDir(), gatheringConfig(t))
		s.Apply([]Entry{entry(1, "set a 1"), entry(2, "set b 2")})
		need(s)
		killed := mustOpen(t, clone(t, s.dir), testConfig(t))
		if killed.Applied() != 2 || value(t, killed, "a") != "1" {
			t.Errorf("%s: Badger has the state after entry %d", name, killed.Applied())
		}
		mustClose(t, killed)
		mustClose(t, s)
	}
}

// Each entry keeps two rows equal. The race detector sees whether the recent rows change under a reader.
func TestViewsBesideEntriesSeeWholeStates(t *testing.T) {
	cfg := gatheringConfig(t)
	cfg.WriteAfter = time.Millisecond
	s := mustOpen(t, t.TempDir(), cfg)
	defer mustClose(t, s)
	const last = 2000
	var readers sync.WaitGroup
	defer readers.Wait()
	for range 2 {
		readers.Go(func() {
			for s.Applied() < last {
				_ = s.View(func(r Reader) error {
					a, _ := r.Get([]byte("a"))
					for k, b := range r.Scan(Span{Start: []byte("a")}) {
						if string(a) != string(b) {
							t.Errorf("a is %x, %s is %x", a, k, b)
						}
					}
					return nil
				})
				time.Sleep(10 * time.Microsecond) // so that entries also find nobody reading
			}
		})
	}
	for i := 1; i <= last; i++ {
		s.Apply([]Entry{entry(i, "add a 1", "add b 1")})
	}
}
