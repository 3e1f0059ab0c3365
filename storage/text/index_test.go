package text

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
)

var long = os.Getenv("DC_LONG") != ""

// memory is a Store with the steps of its caller.
type memory struct {
	testing.TB
	analyzer Analyzer
	records  map[string][]byte
	pages    []string // their keys, sorted; nothing else is scanned
}

func newMemory(t testing.TB) *memory { return &memory{TB: t, records: map[string][]byte{}} }

func (m *memory) Get(key []byte) ([]byte, bool) {
	value, ok := m.records[string(key)]
	return value, ok
}

func (m *memory) Scan(start, end []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func([]byte, []byte) bool) {
		var value []byte
		i, _ := slices.BinarySearch(m.pages, string(start))
		for more := true; more && i < len(m.pages) && m.pages[i] < string(end); i++ {
			value = append(value[:0], m.records[m.pages[i]]...)
			more = yield([]byte(m.pages[i]), value)
			clear(value)
		}
	}
}

func (m *memory) check(err error) {
	if err != nil {
		m.Helper()
		m.Fatal(err)
	}
}

func (m *memory) apply(batches ...Batch) {
	for _, b := range batches {
		if b.size() > dc.MaxCommandBytes*3/4 {
			m.Fatalf("a batch has %d bytes", b.size())
		}
		for _, w := range b {
			key := string(w.Key)
			i, found := slices.BinarySearch(m.pages, key)
			if m.records[key] = w.Value; len(w.Value) == 0 {
				if delete(m.records, key); found {
					m.pages = slices.Delete(m.pages, i, i+1)
				}
			} else if found {
				m.Fatalf("page %q is written twice", key)
			} else if key[0] == recordPage {
				m.pages = slices.Insert(m.pages, i, key)
			}
		}
	}
}

func (m *memory) update(docs ...Document) {
	batches, err := Update(m, m.analyzer, docs)
	m.check(err)
	m.apply(batches...)
}

// compact returns the bytes written.
func (m *memory) compact() (written int) {
	for {
		b, err := Compact(m)
		if m.check(err); b == nil {
			return written
		}
		m.apply(b)
		written += b.size()
	}
}

func (m *memory) parse(query string) *Query {
	q, err := Parse(m.analyzer, query)
	m.check(err)
	return q
}

// search returns the scores of all hits in a table that consists of several indexes.
func search(query string, parts ...*memory) map[string]float64 {
	var table Stats
	var all []*Matches
	for _, m := range parts {
		matches, err := Evaluate(m.Context(), m, m.parse(query))
		m.check(err)
		table.Add(matches.Stats())
		all = append(all, matches)
	}
	scores := map[string]float64{}
	for i, m := range parts {
		var previous Hit
		for hit, err := range all[i].Ranked(table) {
			if m.check(err); scores[string(hit.Key)] != 0 || previous.Key != nil && hit.Score > previous.Score {
				m.Fatalf("%s: %q is repeated or out of order", query, hit.Key)
			}
			scores[string(hit.Key)], previous = hit.Score, hit
		}
	}
	return scores
}

func document(key, text string) Document { return Document{Key: []byte(key), Text: []byte(text)} }

func randomText(r *rand.Rand, words int) string {
	var text []byte
	for range words {
		text = append(strconv.AppendInt(text, r.Int64N(1<<r.IntN(12)), 7), ' ')
	}
	return string(text)
}

func TestUpdatesDuringMergesGiveTheResultsOfANewIndex(t *testing.T) {
	steps := 250
	if long {
		steps = 2000
	}
	r, m, rows := rand.New(rand.NewPCG(1, 2)), newMemory(t), map[string]Document{}
	m.apply(Batch{(&manifest{nextSegment: 1, nextDocument: liveBlock - 500}).write()})
	overlapped := false
	for step := range steps {
		docs := make([]Document, r.IntN(1<<r.IntN(7)))
		for i := range docs {
			docs[i] = document(fmt.Sprint(r.IntN(300)), randomText(r, r.IntN(1<<r.IntN(10))))
			docs[i].Deleted = r.IntN(5) == 0
			rows[string(docs[i].Key)] = docs[i]
		}
		m.update(docs...)
		for range r.IntN(5) {
			x := open(m)
			b, err := x.compact(1 + r.IntN(8000))
			m.check(err)
			m.apply(b)
			overlapped = overlapped || len(x.merges) > 1
		}
		if step%25 == 24 {
			compareWithRows(m, slices.Collect(maps.Values(rows)))
		}
	}
	if !overlapped {
		t.Error("no two merges ran at once")
	}
	for key := range rows {
		m.update(Document{Key: []byte(key), Deleted: true})
	}
	m.compact()
	if info, err := Describe(m); len(m.records) != 1 || info != (Info{}) || err != nil {
		t.Errorf("an empty index has %d records and %+v, %v", len(m.records), info, err)
	}
}

func compareWithRows(m *memory, rows []Document) {
	fresh := newMemory(m.TB)
	fresh.update(rows...)
	for _, query := range []string{"0", "1*", "66 OR 3 4", `"0 0 0"`, `"1 2"*`, "5 NOT 6*", "9"} {
		got, q := search(query, m), m.parse(query)
		if want := search(query, fresh); !maps.Equal(got, want) {
			m.Fatalf("%s: %s", query, cmp.Diff(got, want))
		}
		for _, row := range rows {
			if _, found := got[string(row.Key)]; found != (!row.Deleted && q.Match(m.analyzer, row.Text)) {
				m.Fatalf("%s: found is %v for %q", query, found, row.Text)
			}
		}
	}
}

func TestAnUnfinishedUpdateLeavesNothing(t *testing.T) {
	var text []byte
	for n := int64(0); len(text) < dc.MaxValueBytes/2; n++ {
		text = append(strconv.AppendInt(text, n, 36), ' ')
	}
	m := newMemory(t)
	m.update(document("a", "old"))
	batches, err := Update(m, m.analyzer, []Document{{Key: []byte("a"), Text: text}})
	if m.check(err); len(batches) < 2 {
		t.Fatal("the update fits in one batch")
	}
	m.apply(batches[:len(batches)-1]...)
	finished := &memory{TB: t, records: maps.Clone(m.records), pages: slices.Clone(m.pages)}
	finished.apply(batches[len(batches)-1])
	if finished.compact(); len(search("0 old zzz", finished)) != 1 {
		t.Error("the finished update is not found")
	}
	m.update(document("b", "new"))
	if len(search("zzz", m)) != 0 || len(search("old OR new", m)) != 2 {
		t.Error("the unfinished update is visible")
	}
	if m.compact(); len(m.pages) != 2 {
		t.Errorf("%d pages are left, want 2", len(m.pages))
	}
}

func TestMergesKeepSegmentsFewAndCopyLittle(t *testing.T) {
	r, m, written := rand.New(rand.NewPCG(1, 2)), newMemory(t), 0
	for i := range 1000 {
		m.update(document(fmt.Sprint(i), randomText(r, 1<<r.IntN(12))))
		written += m.compact()
	}
	if info, _ := Describe(m); info.Segments > 3*mergeWidth || written > 5*int(info.Bytes) {
		t.Errorf("%+v after merges wrote %d bytes", info, written)
	}
}

func TestEvaluationStops(t *testing.T) {
	m := newMemory(t)
	m.update(document("a", strings.Repeat("x ", dc.MaxSearchOccurrences/dc.MaxSearchWords+1)))
	_, err := Evaluate(t.Context(), m, m.parse(strings.Repeat("x ", dc.MaxSearchWords)))
	if dc.KindOf(err) != dc.TooLarge || !strings.Contains(err.Error(), "MaxSearchOccurrences") {
		t.Errorf("an expensive query: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Evaluate(ctx, m, m.parse("x")); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled query: %v", err)
	}
}

// FuzzRecords replaces one record. No call may panic or hang.
func FuzzRecords(f *testing.F) {
	whole := newMemory(f)
	for i := range mergeWidth {
		whole.update(document(fmt.Sprint(i%5), "a b ab a"))
	}
	keys := slices.Sorted(maps.Keys(whole.records))
	for i, key := range keys {
		f.Add(uint(i), whole.records[key][:len(whole.records[key])-1])
		f.Add(uint(i), bytes.Repeat([]byte{1}, 20))
	}
	f.Fuzz(func(t *testing.T, record uint, value []byte) {
		m := &memory{TB: t, records: maps.Clone(whole.records), pages: whole.pages}
		m.records[keys[record%uint(len(keys))]] = value
		check := func(err error) {
			if err != nil && dc.KindOf(err) != dc.Corrupt && dc.KindOf(err) != dc.Unsupported {
				t.Fatal(err)
			}
		}
		matches, err := Evaluate(t.Context(), m, m.parse(`a* OR "a b a"*`))
		if check(err); err == nil {
			for _, err := range matches.Ranked(matches.Stats()) {
				check(err)
			}
		}
		_, err = Compact(m)
		check(err)
		_, err = Update(m, m.analyzer, []Document{document("1", "c")})
		check(err)
	})
}
