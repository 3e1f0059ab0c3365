package linear

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv/kvtest"
)

// An indexedTable is the table of indexedModel. It also has padRows rows that are not JSON.
type indexedTable struct{ *restless }

const padRows = 52

var (
	indexN    = client.KVIndex{Name: "n", Field: ".n", Unique: true}
	indexTags = client.KVIndex{Name: "tags", Field: ".tags"}
)

func (x indexedTable) pad(ctx context.Context) {
	kv := x.on(0)
	if x.hashed {
		x.must(kv.Configure(ctx, x.table, client.KVSettings{Hash: 4}))
	} else {
		x.must(errors.Join(kv.Split(ctx, x.table, "i"), kv.Split(ctx, x.table, "r")))
	}
	x.must(kv.Spread(ctx, x.table))
	data := make([]byte, dc.KiB)
	if long() {
		data = make([]byte, 32*dc.KiB) // so that a build or a move takes several steps
	}
	for i := range padRows {
		_, err := kv.Put(ctx, x.table, fmt.Sprintf("%cpad%d", 'a'+i%26, i), client.KVPut{Data: data})
		x.must(err)
	}
}

func (x indexedTable) reshapeUntil(work, ctx context.Context) {
	for n := 0; pause(work, rand.N(x.pause)); n++ {
		if kv := x.on(n); kv != nil {
			ctx, cancel := context.WithTimeout(ctx, 2*opTimeout)
			x.reshape(ctx, kv)
			cancel()
		}
	}
}

// compare checks a range and a value of both indexes.
func (x indexedTable) compare(ctx context.Context, want indexedState, from, to int) {
	for _, index := range []string{"n", "tags"} {
		for scan, entries := range map[client.KVScan][]string{
			{From: fmt.Sprint(from), To: fmt.Sprint(to)}: want.entries(index, from, to),
			{Value: fmt.Sprint(to)}:                      want.entries(index, to, to+1),
		} {
			if scan.Index, scan.Reverse = index, rand.N(2) == 0; scan.Reverse {
				slices.Reverse(entries)
			}
			var got []string
			err := x.on(1).Scan(ctx, x.table, scan, func(p client.KVPair) error {
				got = append(got, fmt.Sprintf("%s %s %s", p.Indexed, p.Key, p.Value))
				return nil
			})
			if x.tolerate(err) && !slices.Equal(got, entries) {
				x.t.Errorf("scan %+v:\ngot  %q\nwant %q", scan, got, entries)
			}
		}
	}
}

func (x indexedTable) read(ctx context.Context) indexedState {
	out, err := indexedCall{Op: "read"}.run(ctx, x.on(0), x.table)
	x.must(err)
	return out.Read
}

// race has several clients call at random until work ends.
func (x indexedTable) race(work, ctx context.Context) *History {
	h := NewHistory()
	var wg sync.WaitGroup
	for n := range 5 {
		wg.Go(func() {
			for seen := (indexedState{}); pause(work, rand.N(x.pause)); {
				kv, c, called := x.on(n), randomIndexedCall(seen), h.Now()
				if kv == nil {
					continue
				}
				out, err := c.run(ctx, kv, x.table)
				if x.tolerate(err) {
					h.Add(n, called, h.Now(), c, out)
				} else if c.Op != "read" && !strings.Contains(err.Error(), "nothing was changed") {
					h.Lost(n, called, c, indexedAnswer{Unknown: true}, err)
				}
				if c.Op == "read" {
					seen = out.Read
				}
			}
		})
	}
	wg.Wait()
	return h
}

// simulateIndexes runs use under virtual time, while messages are lost or late, leaders change and ranges move. It
// then compares the indexes and their counts with the rows.
func simulateIndexes(t *testing.T, use func(work, ctx context.Context, x indexedTable), check func()) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // see TestRangesMoveInSimulation
	runs, duration := 2, 4*time.Second
	if long() {
		runs, duration = 20, 15*time.Second
	}
	for run := 0; run < runs && !t.Failed(); run++ {
		synctest.Test(t, func(t *testing.T) {
			w, ctx := kvtest.New(3), t.Context()
			defer w.Close()
			w.Latency = 2 * time.Millisecond
			nodes := []*client.KV{w.Client(), w.Client()}
			x := indexedTable{&restless{
				t: t, on: func(n int) *client.KV { return nodes[n%2] }, table: w.Table(), hashed: run%2 == 1,
				pause: 40 * time.Millisecond, groups: []dc.GroupID{kvtest.First, kvtest.First + 1, kvtest.First + 2},
			}}
			x.pad(ctx)
			x.must(nodes[0].CreateIndex(ctx, x.table, indexN))
			x.must(nodes[0].CreateIndex(ctx, x.table, indexTags))
			w.Trouble.Store(20)
			work, stop := context.WithTimeout(ctx, duration)
			defer stop()
			var wg sync.WaitGroup
			wg.Go(func() { x.reshapeUntil(work, ctx) })
			wg.Go(func() { use(work, ctx, x) })
			changeLeaders(work, w, time.Second)
			wg.Wait()
			w.Trouble.Store(0)
			time.Sleep(20 * time.Second)
			x.checkAtRest(ctx, w)
		})
		check()
	}
}

func (x indexedTable) checkAtRest(ctx context.Context, w *kvtest.World) {
	rows := x.read(ctx)
	x.compare(ctx, rows, -99, 99)
	st, err := x.on(0).TableStat(ctx, x.table)
	x.must(err)
	documents := uint64(len(rows.entries("n", -99, 99)))
	for _, ix := range st.Indexes {
		if ix.Building || ix.Rows != documents || ix.Skipped != st.Rows-documents {
			x.t.Errorf("got %+v in a table of %d rows, %d of them JSON", ix, st.Rows, documents)
		}
	}
	if stored := w.Records("yu"); uint64(len(stored)) != 3*documents {
		x.t.Errorf("%d documents have these entries and claims: %q", documents, stored)
	}
	x.must(x.on(0).DropTable(ctx, x.table, false))
	if time.Sleep(10 * time.Second); len(w.Records("yu")) > 0 {
		x.t.Errorf("a dropped table has left %q", w.Records("yu"))
	}
}

func TestIndexesFollowEveryWrite(t *testing.T) {
	simulateIndexes(t, func(work, ctx context.Context, x indexedTable) {
		for rows, kv := (indexedState{}), x.on(0); work.Err() == nil && !x.t.Failed(); {
			c := randomIndexedCall(rows)
			if rand.N(8) == 0 { // the call meets a build
				x.must(errors.Join(kv.DropIndex(ctx, x.table, "tags"), kv.CreateIndex(ctx, x.table, indexTags)))
			}
			next, want := c.model(rows)
			if got, err := c.run(ctx, kv, x.table); got != want || err != nil {
				x.t.Errorf("%v on %v: got %+v, %v, want %+v", c, rows, got, err, want)
			}
			if rows = next; rand.N(16) == 0 && kv.SetTTL(ctx, x.table, indexedKey(0), time.Millisecond) == nil {
				for rows[0] = noRow; x.read(ctx)[0] != noRow; {
					time.Sleep(x.pause)
				}
			}
			from := rand.N(30) - 20
			x.compare(ctx, rows, from, from+1+rand.N(30))
		}
	}, func() {})
}

func TestUniqueIndexIsLinearizable(t *testing.T) {
	var h *History
	simulateIndexes(t, func(work, ctx context.Context, x indexedTable) { h = x.race(work, ctx) },
		func() { h.Check(t, indexedModel, 5) })
}

// Writers try to make a duplicate during the build. Either they are refused, or the build fails.
func TestUniqueIndexIsBuiltWhileRowsChange(t *testing.T) {
	simulateIndexes(t, func(work, ctx context.Context, x indexedTable) {
		for kv := x.on(0); work.Err() == nil && !x.t.Failed(); {
			rows, one := [2]int(rand.Perm(indexedRows)), [2]int{lastDocument, noRow}
			do := func(c indexedCall) {
				_, err := c.run(ctx, x.on(1), x.table)
				x.must(err)
			}
			x.must(kv.DropIndex(ctx, x.table, "n"))
			do(indexedCall{"txn", rows, one})
			var wg sync.WaitGroup
			wg.Go(func() {
				time.Sleep(rand.N(x.pause))
				do(indexedCall{"rename", rows, one})
				do(indexedCall{[]string{"put", "txn"}[rand.N(2)], rows, [2]int{lastDocument, lastDocument}})
			})
			time.Sleep(rand.N(2 * x.pause))
			if err := kv.CreateIndex(ctx, x.table, indexN); !errors.Is(err, dc.Exists) {
				x.must(err)
			}
			wg.Wait()
			if ix, now := x.builtN(ctx), x.read(ctx); (ix.Failure != "") != now.hasDuplicates() {
				x.t.Errorf("got %+v over the rows %v", ix, now)
			}
			do(indexedCall{Op: "txn", Rows: rows})
		}
	}, func() {})
}

func (x indexedTable) builtN(ctx context.Context) client.KVIndexStat {
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(x.pause) {
		st, _ := x.on(0).TableStat(ctx, x.table)
		for _, ix := range st.Indexes {
			if ix.Name == "n" && !ix.Building {
				return ix
			}
		}
	}
	x.t.Error("the build does not end")
	return client.KVIndexStat{}
}

func TestUniqueIndexWhileNodesAreKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a cluster for many seconds")
	}
	var h *History
	synctest.Test(t, func(t *testing.T) {
		s, ctx := seated(t), t.Context()
		x := indexedTable{s.restless()}
		x.pad(ctx)
		x.must(errors.Join(x.on(0).CreateIndex(ctx, x.table, indexN), x.on(0).CreateIndex(ctx, x.table, indexTags)))
		x.builtN(ctx)
		work, stop := context.WithTimeout(ctx, faultyTime())
		defer stop()
		var wg sync.WaitGroup
		wg.Go(func() { x.reshapeUntil(work, ctx) })
		wg.Go(func() { h = x.race(work, ctx) })
		s.trouble(work, "kv/1", "kv/0", "kv/2")
		wg.Wait()
		s.c.WaitWhole()
		x.compare(ctx, x.read(ctx), -99, 99)
	})
	h.Check(t, indexedModel, 50)
}
