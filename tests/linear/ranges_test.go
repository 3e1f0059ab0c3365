package linear

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv/kvtest"
)

// A restless table has its ranges split, merged and moved all the time, while it is used in ways whose results can be checked.
type restless struct {
	t      *testing.T
	on     func(n int) *client.KV // nil while that node is down
	table  client.Descriptor
	groups []dc.GroupID
	hashed bool
	pause  time.Duration // between two operations of one user, at most

	moves, transfers, renames, audits atomic.Int64
	token                             atomic.Int64 // the name that it has, or that it is being given

	watch   client.KVWatch
	changes []client.KVPair
	scans   map[dc.Revision]map[string]string
}

const banks, accounts, fortune, smallRows = 4, 3, 300, 78

// account is a row of its own, or in a hashed table, where rows have nothing to do with each other, a column.
func (r *restless) account(bank, n int) string {
	if r.hashed {
		return fmt.Sprintf("%cbank/%d", 'c'+6*bank, n)
	}
	return fmt.Sprintf("%cbank%d", 'c'+6*bank, n)
}

// tokenName leads the token through all ranges.
func tokenName(n int64) string { return fmt.Sprintf("%ctoken%d", 'a'+n*7%26, n) }

func (r *restless) must(err error) {
	if err != nil {
		r.t.Helper()
		r.t.Error(err)
	}
}

func (r *restless) prepare(ctx context.Context) {
	kv := r.on(0)
	if r.hashed {
		r.must(kv.Configure(ctx, r.table, client.KVSettings{Hash: 4}))
	}
	r.must(kv.Configure(ctx, r.table, client.KVSettings{Versions: 3}))
	r.must(kv.SetTableHistory(ctx, r.table, time.Hour))
	st, err := kv.TableStat(ctx, r.table)
	r.must(err)
	r.watch.From, r.scans = st.Revision+1, map[dc.Revision]map[string]string{}
	var small []client.KVPair // in order, so they are packed; the others go between them
	for i := range smallRows {
		small = append(small, client.KVPair{Key: fmt.Sprintf("%csmall%03d", 'a'+i*26/smallRows, i), Value: make([]byte, 200)})
	}
	_, err = kv.Load(ctx, r.table, small)
	r.must(err)
	rows := []client.KVPair{{Key: tokenName(0) + "/column", Value: []byte("token")}}
	for i := range banks * accounts {
		rows = append(rows, client.KVPair{Key: r.account(i/accounts, i%accounts), Value: []byte(strconv.Itoa(fortune / accounts))})
	}
	for i := range 150 { // so that a range takes several pages
		rows = append(rows, client.KVPair{Key: fmt.Sprintf("%cfill%d", 'a'+i%26, i), Value: make([]byte, 4000)})
	}
	_, err = kv.Load(ctx, r.table, rows)
	r.must(err)
}

// run uses the table until work ends.
func (r *restless) run(work, ctx context.Context) {
	r.runAll(work, ctx, r.reshape, r.reshape, r.transfer, r.transfer, r.audit, r.rename, r.chase, r.follow, r.list)
}

// runAll repeats each of some operations until work ends.
func (r *restless) runAll(work, ctx context.Context, users ...func(context.Context, *client.KV)) {
	var wg sync.WaitGroup
	for n, use := range users {
		wg.Go(func() {
			for pause(work, rand.N(r.pause)) {
				if kv := r.on(n); kv != nil {
					ctx, cancel := context.WithTimeout(ctx, 2*opTimeout)
					use(ctx, kv)
					cancel()
				}
			}
		})
	}
	wg.Wait()
}

func (r *restless) reshape(ctx context.Context, kv *client.KV) {
	route := string(rune('b' + rand.N(25)))
	if r.hashed {
		route = string(dc.HashRoute(dc.Routes / 16 * (1 + rand.N(15))))
	}
	switch rand.N(4) {
	case 0:
		_ = kv.Split(ctx, r.table, route)
	case 1:
		_ = kv.Merge(ctx, r.table, route)
	default:
		if kv.Move(ctx, r.table, route, r.groups[rand.N(len(r.groups))]) == nil {
			r.moves.Add(1)
		}
	}
	pause(ctx, 5*r.pause)
}

// tolerate lets those errors pass that faults explain.
func (r *restless) tolerate(err error) (ok bool) {
	if err != nil && dc.KindOf(err) != dc.Unavailable && dc.KindOf(err) != dc.Interrupted && !strings.Contains(err.Error(), "cut off") {
		r.t.Helper()
		r.t.Error(err)
	}
	return err == nil
}

func (r *restless) transfer(ctx context.Context, kv *client.KV) {
	bank, from, sum := rand.N(banks), rand.N(accounts), rand.Int64N(10)
	_, err := kv.Txn(ctx, r.table, client.KVTxn{Then: []client.KVAction{
		{Key: r.account(bank, from), Add: new(-sum)}, {Key: r.account(bank, (from+1)%accounts), Add: &sum},
	}})
	if r.tolerate(err) {
		r.transfers.Add(1)
	}
}

func (r *restless) scan(ctx context.Context, kv *client.KV, s client.KVScan) (map[string]string, error) {
	rows, last := map[string]string{}, ""
	return rows, kv.Scan(ctx, r.table, s, func(p client.KVPair) error {
		if last != "" && (dc.CompareKeys([]byte(last), []byte(p.Key)) < 0) == s.Reverse || last == p.Key {
			return fmt.Errorf("a scan gives %s after %s", p.Key, last)
		}
		rows[p.Key], last = strings.TrimRight(string(p.Value), "\x00"), p.Key
		return nil
	})
}

// audit scans as of a revision: no money is made or lost. What it saw is compared with the changes in the end.
func (r *restless) audit(ctx context.Context, kv *client.KV) {
	st, err := kv.TableStat(ctx, r.table)
	if !r.tolerate(err) {
		return
	}
	pause(ctx, rand.N(10*r.pause))
	rows, err := r.scan(ctx, kv, client.KVScan{At: st.Revision, Reverse: rand.N(2) == 0})
	if !r.tolerate(err) {
		return
	}
	for bank := range banks {
		sum := 0
		for n := range accounts {
			money, _ := strconv.Atoi(rows[r.account(bank, n)])
			sum += money
		}
		if sum != fortune {
			r.t.Errorf("at revision %d bank %d has %d, want %d", st.Revision, bank, sum, fortune)
		}
	}
	r.scans[st.Revision] = rows
	r.audits.Add(1)
}

// list sees every row that stays, once.
func (r *restless) list(ctx context.Context, kv *client.KV) {
	filled := 0
	for after := ""; ; {
		rows, err := kv.List(ctx, r.table, "", after, 40)
		if !r.tolerate(err) {
			return
		}
		for _, row := range rows {
			if row.Key <= after {
				r.t.Errorf("a listing gives %s after %s", row.Key, after)
			}
			after, filled = row.Key, filled+strings.Count(row.Key, "fill")+strings.Count(row.Key, "small")
		}
		if len(rows) < 40 {
			break
		}
	}
	if filled != 150+smallRows {
		r.t.Errorf("a listing has %d of %d rows", filled, 150+smallRows)
	}
	pause(ctx, 5*r.pause)
}

// rename gives the token its next name. If it is not known whether that has happened, it is asked for again: it happens once.
func (r *restless) rename(ctx context.Context, kv *client.KV) {
	n := r.renames.Load()
	again := r.token.Swap(n+1) == n+1
	if err := kv.Rename(ctx, r.table, tokenName(n), tokenName(n+1), true); again && errors.Is(err, dc.NotFound) || r.tolerate(err) {
		r.renames.Add(1)
	}
}

// chase looks at the names of a rename that may be under way: who has seen the new one does not see the old, who has missed the old one sees a later.
func (r *restless) chase(ctx context.Context, kv *client.KV) {
	there := func(n int64) (bool, bool) {
		_, err := kv.Stat(ctx, r.table, tokenName(n)+"/column")
		return err == nil, errors.Is(err, dc.NotFound) || r.tolerate(err)
	}
	n := r.renames.Load()
	if now, _ := there(n + 1); now {
		if old, _ := there(n); old {
			r.t.Errorf("the token is seen as %s, and then as %s", tokenName(n+1), tokenName(n))
		}
	}
	for ; n <= r.token.Load(); n++ {
		if found, answered := there(n); found || !answered {
			return
		}
	}
	r.t.Errorf("the token has no name up to %s", tokenName(n))
}

func (r *restless) follow(ctx context.Context, kv *client.KV) {
	changes, err := kv.Changes(ctx, r.table, &r.watch)
	r.tolerate(err)
	r.changes = append(r.changes, changes...)
}

// check comes when all is quiet: the changes are in order, and lead through every scan to the table as it is, whose totals are exact.
func (r *restless) check(ctx context.Context, least int64) {
	kv := r.on(0)
	st, err := kv.TableStat(ctx, r.table)
	r.must(err)
	now, err := r.scan(ctx, kv, client.KVScan{At: st.Revision})
	r.must(err)
	for r.scans[st.Revision] = now; r.watch.From <= st.Revision && !r.t.Failed() && ctx.Err() == nil; {
		r.follow(ctx, kv)
	}
	mirror, last := map[string]string{}, client.KVPair{}
	for _, c := range append(r.changes, client.KVPair{Revision: 1 << 62}) {
		if c.Revision < last.Revision || c.Revision == last.Revision && dc.CompareKeys([]byte(c.Key), []byte(last.Key)) <= 0 {
			r.t.Fatalf("the change %s@%d comes after %s@%d", c.Key, c.Revision, last.Key, last.Revision)
		}
		maps.DeleteFunc(r.scans, func(at dc.Revision, rows map[string]string) bool {
			if at < c.Revision && !maps.Equal(rows, mirror) {
				r.t.Fatalf("the scan at %d is not what the changes come to:\n%s", at, cmp.Diff(rows, mirror))
			}
			return at < c.Revision
		})
		if was, _ := strconv.Atoi(mirror[c.Key]); strings.HasPrefix(c.Key, "n") && len(c.Key) == 2 && string(c.Value) != strconv.Itoa(was+1) {
			r.t.Fatalf("the counter %s goes from %d to %s", c.Key, was, c.Value)
		}
		if mirror[c.Key], last = strings.TrimRight(string(c.Value), "\x00"), c; c.Deleted {
			delete(mirror, c.Key)
		}
	}
	if st.Rows != uint64(len(now)) {
		r.t.Errorf("the table counts %d rows, and has %d", st.Rows, len(now))
	}
	r.t.Logf("%d moves, %d transfers, %d audits, %d renames, %d changes", r.moves.Load(), r.transfers.Load(), r.audits.Load(), r.renames.Load(), len(r.changes))
	if min(r.moves.Load(), r.transfers.Load(), r.audits.Load(), r.renames.Load()) < least {
		r.t.Errorf("fewer than %d of something: that checks little", least)
	}
}

// Under virtual time, with calls and proposals that are lost, unanswered or late, and leaders that come and go in the middle of every step.
func TestRangesMoveInSimulation(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // Go's race runtime can crash when the timers of a bubble run on several
	runs := 4
	if long() {
		runs = 40
	}
	for run := 0; run < runs && !t.Failed(); run++ {
		var rows *History
		synctest.Test(t, func(t *testing.T) {
			w, ctx := kvtest.New(3), t.Context()
			defer w.Close()
			w.Latency = 2 * time.Millisecond
			nodes := []*client.KV{w.Client(), w.Client()}
			r := &restless{t: t, on: func(n int) *client.KV { return nodes[n%2] }, table: w.Table(), hashed: run%2 == 1, pause: 40 * time.Millisecond}
			for _, g := range w.Groups {
				r.groups = append(r.groups, g.Group())
			}
			r.prepare(ctx)
			w.Trouble.Store(20)
			load := Load{Clients: 12, Duration: 15 * time.Second, Pause: 40 * time.Millisecond, Table: func(n int) Table { return clientTable{r.on(n), r.table} }, Locker: func(int) Locker { return nil }}
			rows, _ = load.Run(ctx, func(work context.Context) {
				var wg sync.WaitGroup
				defer wg.Wait()
				wg.Go(func() { r.run(work, ctx) })
				changeLeaders(work, w, 600*time.Millisecond)
			})
			w.Trouble.Store(0)
			time.Sleep(10 * time.Second)
			r.check(ctx, 5)
			r.must(nodes[0].DropTable(ctx, r.table, false))
			time.Sleep(10 * time.Second)
			if left := w.Records("rhcvlgbon"); len(left) > 0 {
				t.Errorf("a dropped table has left %q", left)
			}
		})
		rows.Check(t, Rows, minRowAnswers)
	}
}

// changeLeaders ends the term of some group at random intervals, until ctx ends.
func changeLeaders(ctx context.Context, w *kvtest.World, longest time.Duration) {
	for pause(ctx, rand.N(longest)) {
		g := w.Groups[rand.N(len(w.Groups))]
		g.Resign()
		time.Sleep(rand.N(100 * time.Millisecond))
		g.Lead()
	}
}

// The same on three real nodes, while leaders are killed, cut off and stalled.
func TestRangesMoveWhileNodesAreKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a cluster for many seconds")
	}
	var rows *History
	synctest.Test(t, func(t *testing.T) {
		s, ctx := seated(t), t.Context()
		r := s.restless()
		r.prepare(ctx)
		load := s.load()
		load.Locker, load.Duration = func(int) Locker { return nil }, load.Duration+4*time.Second
		rows, _ = load.Run(ctx, func(work context.Context) {
			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { r.run(work, ctx) })
			for pause(work, 100*time.Millisecond) && r.moves.Load() < 3 { // a group is joined only while it has all its replicas
			}
			s.trouble(work, "kv/1", "kv/0", "kv/2")
		})
		s.c.WaitWhole()
		ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
		defer cancel()
		await(t, "the last rename", func() bool {
			if r.token.Load() > r.renames.Load() {
				r.rename(ctx, r.on(0))
			}
			return r.token.Load() == r.renames.Load()
		})
		r.check(ctx, 1)
	})
	rows.Check(t, Rows, minRowAnswers)
}

// restless waits for three kv groups.
func (s *seats) restless() *restless {
	t, ctx := s.t, s.t.Context()
	on := func(n int) *client.KV {
		if p := s.of[n%3].Load(); p != nil {
			return p.kv
		}
		return nil
	}
	r := &restless{t: t, on: on, table: s.table, pause: 40 * time.Millisecond}
	await(t, "three kv groups", func() bool {
		whole, _ := on(0).Groups(ctx, 3)
		r.groups = nil
		for _, g := range whole.GetGroups() {
			r.groups = append(r.groups, dc.GroupID(g))
		}
		return len(r.groups) == 3
	})
	return r
}
