package kv_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func (s spread) createText() error {
	return s.CreateIndex(s.ctx, s.table, client.KVIndex{Name: "words", Text: true})
}

func (s spread) search(query string, limit int) ([]client.KVHit, error) {
	return s.Search(s.ctx, s.table, client.KVSearch{Index: "words", Query: query, Limit: limit})
}

// searchFinds checks all keys that a query finds, sorted.
func (s spread) searchFinds(query string, want ...string) {
	s.Helper()
	hits, err := s.search(query, dc.MaxSearchResults)
	var got []string
	for _, hit := range hits {
		got = append(got, hit.Key)
	}
	if slices.Sort(got); err != nil || !slices.Equal(got, want) {
		s.Errorf("%s finds %.40q, %v; want %.40q", query, got, err, want)
	}
}

func (s spread) loadTexts(from, to int, text func(int) string) {
	s.Helper()
	var rows []client.KVPair
	for i := from; i < to; i++ {
		rows = append(rows, client.KVPair{Key: rowName(i), Value: []byte(text(i))})
	}
	s.must(failure(s.Load(s.ctx, s.table, rows)))
}

func numberedText(i int) string { return fmt.Sprint("row n", i) }

func TestSearchSeesEveryKindOfWriteAtOnce(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.inThreeGroups()
		s.must(s.createText(), s.put("a", "red fox"), s.put("i/col", "Red hen"), s.put("r", "grey"))
		s.searchFinds("red", "a", "i/col")
		s.must(s.put("a", "brown fox"))
		s.must(failure(s.Put(s.ctx, s.table, "r", client.KVPut{How: client.KVAppend, Data: []byte("hound")})))
		s.searchFinds("red OR grey", "i/col")
		s.searchFinds("greyhound", "r")
		s.must(s.Rename(s.ctx, s.table, "a", "b", false), s.Rename(s.ctx, s.table, "i", "z", false))
		s.searchFinds("fox OR hen", "b", "z/col")
		s.must(s.Remove(s.ctx, s.table, "b", false), s.put("b/fox", "den"), s.SetTTL(s.ctx, s.table, "r", time.Second))
		time.Sleep(2 * time.Second)
		s.searchFinds("fox OR greyhound OR den", "b/fox")
		for i := range 20 { // acknowledged before the first group has applied it
			value := []byte(numberedText(i))
			puts := []client.KVAction{{Key: "c", Put: value}, {Key: "y", Put: value}}
			s.must(failure(s.Txn(s.ctx, s.table, client.KVTxn{Then: puts})))
			s.searchFinds(string(value), "c", "y")
		}
		s.loadTexts(100, 200, numberedText) // packed
		s.must(s.put(rowName(150), "other"))
		s.searchFinds("n149 OR n150", rowName(149))
	})
}

func TestTextIndexIsBuiltCountedAndRemoved(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.loadTexts(0, 1500, func(i int) string { return fmt.Sprintf(`{"title":"running n%d","tag":"hidden"}`, i) })
		s.must(s.put("plain", "running"), s.put("number", `{"title":5}`), s.put("list", `{"title":["x","caf\u00e9"]}`))
		definition := client.KVIndex{Name: "words", Text: true, Field: ".title", Language: "english"}
		s.must(s.CreateIndex(s.ctx, s.table, definition))
		if st := s.stat().Indexes[0]; !st.Building || st.Percent == 100 {
			s.Errorf("at the start: %+v", st)
		}
		s.electAll()
		s.searchFinds("runs n1499 OR cafe OR hidden", rowName(1499), "list")
		time.Sleep(time.Second)
		s.must(s.put("list", "{}"))
		time.Sleep(50 * time.Millisecond)
		if st := s.stat().Indexes[0]; st.Building || st.Pending != 1 || st.Lag < 50*time.Millisecond {
			s.Errorf("just after a write: %+v", st)
		}
		s.electAll() // the next leader needs no search to go on
		time.Sleep(time.Second)
		want := client.KVIndexStat{KVIndex: definition, Percent: 100, Rows: 1500, Skipped: 3}
		if st := s.stat().Indexes[0]; st != want || len(s.w.Records("d")) > 0 {
			s.Errorf("got %+v and %d queue records, want %+v", st, len(s.w.Records("d")), want)
		}
		s.must(s.put("late", "x"), s.DropIndex(s.ctx, s.table, "words"))
		s.refuses("a dropped index", failure(s.search("x", 0)), dc.NotFound)
		s.must(s.createText())
		s.searchFinds("hidden n7", rowName(7))
		s.must(s.put("late", "y"), s.DropTable(s.ctx, s.table, false))
		time.Sleep(time.Minute)
		if left := s.w.Records("df"); len(left) > 0 {
			s.Errorf("%d records are left", len(left))
		}
	})
}

func TestSearchRefusesBadRequests(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.createText(), s.CreateIndex(s.ctx, s.table, client.KVIndex{Name: "json", Field: ".a"}))
		s.searchFinds("nothing")
		for request, want := range map[client.KVSearch]dc.Kind{
			{Index: "words", Query: "a AND"}:                             dc.Invalid,
			{Index: "words", Query: "a\xff"}:                             dc.Invalid,
			{Index: "words", Query: strings.Repeat("a ", 100)}:           dc.TooLarge,
			{Index: "words", Query: "a", Limit: dc.MaxSearchResults + 1}: dc.Invalid,
			{Index: "words", Query: "a", Limit: -1}:                      dc.Invalid,
			{Index: "json", Query: "a"}:                                  dc.Invalid,
			{Index: "\xff", Query: "a"}:                                  dc.NotFound,
		} {
			s.refuses(fmt.Sprint(request), failure(s.Search(s.ctx, s.table, request)), want)
		}
		unknown := client.KVIndex{Name: "other", Text: true, Language: "latin"}
		s.refuses("an unknown language", s.CreateIndex(s.ctx, s.table, unknown), dc.Invalid)
	})
}

func TestSearchFillsItsLimitWithReadableRows(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		chmod := func(key string, mode uint32) error { return s.SetAttr(s.ctx, s.table, key, &mode, nil, nil, nil) }
		s.must(s.createText(), s.put("secret", "pay pay"), chmod("secret", 0o600), s.put("open", "pay and more"),
			failure(s.Mkdir(s.ctx, s.table, "unlisted", 0o711)), s.put("unlisted/x", "pay pay"))
		user := s
		user.ctx = dc.WithPrincipal(s.ctx, dc.Principal{UID: 7, GID: 7})
		if hits, err := user.search("pay", 1); len(hits) != 1 || hits[0].Key != "open" {
			s.Errorf("got %v, %v; want the one readable row", hits, err)
		}
		s.must(chmod("open", 0o600), chmod("unlisted", 0o755))
		user.searchFinds("pay", "unlisted/x")
		user.table.Mode = 0o711
		s.refuses("a table that cannot be listed", failure(user.search("pay", 0)), dc.Denied)
	})
}

func TestScoresDoNotRevealHiddenWords(t *testing.T) {
	for _, closed := range []string{"r", "r/secret"} {
		for _, when := range []string{"before the build", "after the build", "before a move"} {
			inWorld(t, 3, func(s spread) {
				s.loadTexts(0, 10, numberedText)
				s.must(s.put("a", "pin 1 pin 2"), failure(s.Mkdir(s.ctx, s.table, "r", 0o755)))
				if s.must(s.put("r/secret", "pin 1234")); when != "before the build" {
					s.must(s.createText(), failure(s.search("pin", 0)))
				}
				s.must(s.SetAttr(s.ctx, s.table, closed, new(uint32(0o700)), new(uint32(8)), nil, nil), s.createText())
				if when == "before a move" {
					s.inThreeGroups()
				}
				time.Sleep(time.Second)
				s.ctx = dc.WithPrincipal(s.ctx, dc.Principal{UID: 7, GID: 7})
				right, _ := s.search(`"pin 1"*`, 0)
				if wrong, err := s.search(`"pin 2"*`, 0); len(right) != 1 || !slices.Equal(right, wrong) {
					s.Errorf("%s closed %s: right guess %v, wrong guess %v, %v", closed, when, right, wrong, err)
				}
			})
		}
	}
}

func TestSearchChecksRowsThatChangeMeanwhile(t *testing.T) {
	inWorld(t, 3, func(s spread) {
		s.inThreeGroups()
		s.must(s.createText(), s.put("b", "always"))
		user := s
		user.ctx = dc.WithPrincipal(s.ctx, dc.Principal{UID: 7, GID: 7})
		var writer sync.WaitGroup
		for i := range 50 {
			private := client.KVPut{Data: []byte("secret"), Mode: 0o600}
			s.must(failure(s.Put(s.ctx, s.table, "a", private)), s.put("c", "public"))
			s.searchFinds("secret", "a")
			writer.Go(func() { s.must(s.Rename(s.ctx, s.table, "c", "a", false)) })
			writer.Go(func() { s.must(s.put("b", fmt.Sprint("always ", i))) })
			user.searchFinds("secret OR always", "b")
			writer.Wait()
			s.must(s.Remove(s.ctx, s.table, "a", false))
		}
	})
}

func TestSearchShowsNoHalfOfATransaction(t *testing.T) {
	for _, keys := range [][]string{{"a", "b", "c"}, {"c", "i", "y"}} { // in one group, and in three
		inWorld(t, 3, func(s spread) {
			s.inThreeGroups()
			s.must(s.createText(), s.put(keys[0], "token"))
			var writer sync.WaitGroup
			var done atomic.Bool
			defer writer.Wait()
			writer.Go(func() {
				defer done.Store(true)
				for i := range 200 {
					from, to := keys[i%len(keys)], keys[(i+1)%len(keys)]
					move := []client.KVAction{{Key: from, Put: []byte("none")}, {Key: to, Put: []byte("token")}}
					s.must(failure(s.Txn(s.ctx, s.table, client.KVTxn{Then: move})))
				}
			})
			for i := 0; i < 200 && !done.Load(); i++ {
				if hits, err := s.search("token", 0); len(hits) != 1 || err != nil {
					s.Errorf("among %v the search finds %v, %v; want one row", keys, hits, err)
					return
				}
			}
		})
	}
}

func TestScoresDoNotDependOnWhereRowsLie(t *testing.T) {
	for _, hashed := range []bool{false, true} {
		inWorld(t, 3, func(s spread) {
			if hashed {
				s.must(s.Configure(s.ctx, s.table, client.KVSettings{Hash: 3}))
			} else {
				s.must(s.Split(s.ctx, s.table, rowName(10)), s.Split(s.ctx, s.table, rowName(30)))
			}
			plain := s
			plain.table = s.w.Table()
			for _, in := range []spread{s, plain} {
				in.must(in.createText())
				in.loadTexts(0, 100, func(i int) string { return numberedText(i) + strings.Repeat(" pad", i) })
			}
			s.must(s.Spread(s.ctx, s.table))
			time.Sleep(time.Second)
			want, _ := plain.search("n1* OR n7*", 15)
			if got, err := s.search("n1* OR n7*", 15); len(want) != 15 || !slices.Equal(got, want) {
				s.Errorf("hashed %v: got %v, %v; want %v", hashed, got, err, want)
			}
		})
	}
}

func TestSearchOfTheLargestValuesAndKeys(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		var value strings.Builder
		for i := 0; value.Len() < dc.MaxValueBytes-20; i++ { // its postings need several commands
			fmt.Fprintf(&value, "%x ", i)
		}
		dir := strings.Repeat(strings.Repeat("d", 250)+"/", 16)
		s.must(s.createText(), s.put("large", value.String()+"last"))
		var rows []client.KVPair
		for i := range 70 {
			rows = append(rows, client.KVPair{Key: dir + rowName(i), Value: []byte(numberedText(i))})
		}
		s.must(failure(s.Load(s.ctx, s.table, rows)))
		s.searchFinds(`"ff 100" last OR n69`, dir+rowName(69), "large")
	})
}

func TestLoadsWaitForASlowIndexer(t *testing.T) {
	inWorld(t, 1, func(s spread) {
		s.must(s.createText(), s.put("first", "x"))
		time.Sleep(time.Second)
		s.must(s.put("second", "x"))
		s.w.Groups[0].Skew(time.Second)
		s.loadTexts(0, 100, numberedText)
		if st := s.stat().Indexes[0]; st.Lag >= time.Second {
			s.Errorf("the load has not waited: %+v", st)
		}
	})
}

// Each writer owns some rows, and checks after each change that a search finds exactly those that it has.
func TestSearchLosesNoRowUnderMovesAndFaults(t *testing.T) {
	steps := 40
	if os.Getenv("DC_LONG") != "" {
		steps = 1000
	}
	inWorld(t, 3, func(s spread) {
		s.inThreeGroups()
		s.must(s.createText())
		s.w.Trouble.Store(30)
		ctx, stop := context.WithCancel(s.ctx)
		var writers, faults sync.WaitGroup
		var moves atomic.Int32
		faults.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
				if s.Move(ctx, s.table, []string{"a", "h", "q"}[rand.N(3)], home+rand.N[dc.GroupID](3)) == nil {
					moves.Add(1)
				}
			}
		})
		faults.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(rand.N(time.Second)) {
				g := s.w.Groups[rand.N(3)]
				g.Resign()
				g.Lead()
			}
		})
		for _, name := range []string{"ann", "bob", "cat"} {
			writers.Go(func() {
				own := map[string]bool{}
				for i := 0; !s.Failed() && (i < steps || moves.Load() < 10); i++ {
					key := fmt.Sprintf("%c-%s", 'a'+rand.N(26), name)
					if own[key] && i%2 == 0 {
						s.must(s.Remove(s.ctx, s.table, key, false))
						delete(own, key)
					} else {
						s.must(s.put(key, fmt.Sprint(name, " ", i)))
						own[key] = true
					}
					s.searchFinds(name, slices.Sorted(maps.Keys(own))...)
				}
			})
		}
		writers.Wait()
		stop()
		faults.Wait()
		s.w.Trouble.Store(0)
		time.Sleep(time.Minute)
		if st := s.stat(); st.Indexes[0].Rows != st.Rows || len(s.w.Records("d")) > 0 {
			s.Errorf("%d rows, %d queue records, and the index is %+v", st.Rows, len(s.w.Records("d")), st.Indexes[0])
		}
	})
}
