package linear

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// A bank has accounts in two tables, of which the second keeps history. Money that goes to the other table is also
// booked on a clearing account in each, so every table adds up to zero, and so do the two clearing accounts. The first
// table also has one token, which transactions and renames give new names.
type bank struct {
	*restless // the first table
	second    *restless

	tried, acknowledged atomic.Int64 // of the transfers that add to transferCount
	mirror              balances     // the second table by its watch
	mirrored            dc.Revision

	mu   sync.Mutex
	done map[string]int // successful operations by kind
}

const clearing, transferCount = "m-account", "k-count"

var bankAccounts = []string{clearing, "a-account", "f-account", "j-account/x", "r-account", "y-account"}

type balances map[string]int

func (b balances) add(p client.KVPair) (err error) {
	if strings.Contains(p.Key, "-account") {
		b[p.Key], err = strconv.Atoi(string(p.Value))
	}
	return err
}

func (b *bank) tables() [2]*client.Descriptor {
	return [2]*client.Descriptor{&b.table, &b.second.table}
}

func (b *bank) open(ctx context.Context) {
	kv := b.on(0)
	b.mirror, b.done = balances{}, map[string]int{}
	b.must(kv.SetTableHistory(ctx, b.second.table, time.Hour))
	st, err := kv.TableStat(ctx, b.second.table)
	b.must(err)
	b.watch.From = st.Revision + 1
	for _, r := range []*restless{b.restless, b.second} {
		bounds := []string{"h", "q"}
		if r.hashed {
			b.must(kv.Configure(ctx, r.table, client.KVSettings{Hash: 4}))
			bounds = []string{string(dc.HashRoute(dc.Routes / 4)), string(dc.HashRoute(dc.Routes / 2))}
		} else {
			b.must(kv.Split(ctx, r.table, bounds[0]))
			b.must(kv.Split(ctx, r.table, bounds[1]))
		}
		for i, bound := range bounds {
			await(b.t, "the first moves", func() bool { return kv.Move(ctx, r.table, bound, b.groups[i+1]) == nil })
		}
	}
	b.must(kv.CreateIndex(ctx, b.table, client.KVIndex{Name: "token", Field: ".token"}))
	_, err = kv.Txn(ctx, b.table, client.KVTxn{Then: []client.KVAction{putToken(0)}})
	b.must(err)
}

func putToken(n int64) client.KVAction {
	return client.KVAction{Key: tokenName(n), Put: []byte(`{"token":1}`)}
}

// succeeded counts an operation, and fails the test for an error that no fault explains.
func (b *bank) succeeded(kind string, err error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.done[kind] += 0; b.tolerate(err) {
		b.done[kind]++
	}
	return err == nil
}

func (b *bank) balanced(kind string, rows balances, err error) {
	sum := 0
	for _, money := range rows {
		sum += money
	}
	if b.succeeded(kind, err) && sum != 0 {
		b.t.Errorf("%s shows half of a transaction: %v", kind, rows)
	}
}

func (b *bank) pay(ctx context.Context, kv *client.KV) {
	from, to, sum := b.tables()[rand.N(2)], b.tables()[rand.N(2)], 1+rand.Int64N(99)
	order := rand.Perm(len(bankAccounts) - 1)
	actions := []client.KVAction{
		{Table: from, Key: bankAccounts[1+order[0]], Add: new(-sum)},
		{Table: to, Key: bankAccounts[1+order[1]], Add: &sum},
	}
	if from != to {
		actions = append(actions, client.KVAction{Key: transferCount, Add: new(int64(1))},
			client.KVAction{Table: from, Key: clearing, Add: &sum},
			client.KVAction{Table: to, Key: clearing, Add: new(-sum)})
		b.tried.Add(1)
	}
	if _, err := kv.Txn(ctx, b.table, client.KVTxn{Then: actions}); b.succeeded("transfer", err) && from != to {
		b.acknowledged.Add(1)
	}
}

// passToken may repeat a step of unknown outcome, because the old name is there only once.
func (b *bank) passToken(ctx context.Context, kv *client.KV) {
	n := b.token.Load()
	if n%2 == 1 {
		err := kv.Rename(ctx, b.table, tokenName(n), tokenName(n+1), true)
		if errors.Is(err, dc.NotFound) || b.succeeded("token", err) {
			b.token.Add(1)
		}
		return
	}
	_, err := kv.Txn(ctx, b.table, client.KVTxn{
		If:   []client.KVCondition{{Key: tokenName(n), Present: true}},
		Then: []client.KVAction{{Key: tokenName(n), Delete: true}, putToken(n + 1)},
	})
	if b.succeeded("token", err) {
		b.token.Add(1)
	}
}

func (b *bank) findToken(ctx context.Context, kv *client.KV) {
	rows, err := kv.List(ctx, b.table, "", "", 0)
	rows = slices.DeleteFunc(rows, func(r client.KVRow) bool { return !strings.Contains(r.Key, "token") })
	if b.succeeded("listing", err) && len(rows) != 1 {
		b.t.Errorf("a listing has the tokens %v", rows)
	}
	found, err := b.scan(ctx, kv, client.KVScan{Index: "token", Value: "1"})
	if b.succeeded("look-up", err) && len(found) != 1 {
		b.t.Errorf("a look-up has the tokens %v", found)
	}
}

func (b *bank) scanAccounts(ctx context.Context, kv *client.KV) {
	for i, kind := range []string{"scan", "scan with history"} {
		rows := balances{}
		b.balanced(kind, rows, kv.Scan(ctx, *b.tables()[i], client.KVScan{}, rows.add))
	}
}

func (b *bank) getAccounts(ctx context.Context, kv *client.KV) {
	rows, least := balances{}, b.acknowledged.Load()
	b.balanced("key=", rows, kv.Gets(ctx, *b.tables()[rand.N(2)], bankAccounts, true, rows.add))

	res, err := kv.Txn(ctx, b.table, client.KVTxn{Then: []client.KVAction{
		{Key: clearing, Get: true}, {Table: &b.second.table, Key: clearing, Get: true}, {Key: transferCount, Get: true},
	}})
	var read [3]int
	for i, r := range res.Reads {
		read[i], _ = strconv.Atoi(string(r.Value)) // a missing row is 0
	}
	b.balanced("clearing", balances{"first": read[0], "second": read[1]}, err)
	if count, most := int64(read[2]), b.tried.Load(); err == nil && (count < least || count > most) {
		b.t.Errorf("%d transfers have happened, want %d to %d", count, least, most)
	}
}

func (b *bank) watchAccounts(ctx context.Context, kv *client.KV) {
	changes, err := kv.Changes(ctx, b.second.table, &b.watch)
	for _, c := range changes {
		if c.Revision < b.mirrored {
			b.t.Errorf("a watch gives revision %d after %d", c.Revision, b.mirrored)
		} else if c.Revision > b.mirrored {
			b.balanced("watch", b.mirror, nil)
		}
		b.must(b.mirror.add(c))
		b.mirrored = c.Revision
	}
	if b.watch.After == "" {
		b.balanced("watch", b.mirror, err)
	}
}

// close comes when all is quiet.
func (b *bank) close(ctx context.Context) {
	kv, rows := b.on(0), balances{}
	b.getAccounts(ctx, kv)
	st, err := kv.TableStat(ctx, b.second.table)
	b.must(err)
	b.must(kv.Scan(ctx, b.second.table, client.KVScan{At: st.Revision}, rows.add))
	for b.watch.From <= st.Revision && !b.t.Failed() && ctx.Err() == nil {
		b.watchAccounts(ctx, kv)
	}
	if !maps.Equal(b.mirror, rows) {
		b.t.Errorf("the watch leads to %v, and the table is %v", b.mirror, rows)
	}
	if !b.didEverything() {
		b.t.Error("some kind of operation has never succeeded")
	}
	b.t.Log(b.done)
}

func (b *bank) didEverything() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.done["move"] = int(b.moves.Load() + b.second.moves.Load())
	return slices.Min(slices.Collect(maps.Values(b.done))) > 0
}
