package linear

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv/kvtest"
)

const minTxnAnswers = 100

// txnState is three counters in each of two tables. The model has them as one object, so a linearizable history of it
// is strictly serializable.
type txnState [6]int

// A txnCall increments the counters in Then if counter If has the value Equals, and otherwise reads those in Else.
type txnCall struct {
	If, Equals int
	Then, Else []int
}

// A txnOutput has a value for each counter of the branch. It has none if the outcome is unknown.
type txnOutput struct {
	Succeeded bool
	Values    []int
}

var transactions = porcupine.Model{
	Partition:         func(all []porcupine.Operation) [][]porcupine.Operation { return [][]porcupine.Operation{all} },
	Init:              func() any { return txnState{} },
	DescribeState:     func(state any) string { return fmt.Sprint("counters ", state) },
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v -> %+v", in, out) },
	Step: func(state, in, out any) (bool, any) {
		now, call, got := state.(txnState), in.(txnCall), out.(txnOutput)
		holds, branch, by := now[call.If] == call.Equals, call.Else, 0
		if holds {
			branch, by = call.Then, 1
		}
		var values []int
		for _, i := range branch {
			now[i] += by
			values = append(values, now[i])
		}
		return got.Values == nil || got.Succeeded == holds && slices.Equal(got.Values, values), now
	},
}

func TestTheModelOfTransactionsRefusesAnomalies(t *testing.T) {
	for name, second := range map[string]porcupine.Operation{
		"half":       {Input: txnCall{Equals: -1, Else: []int{1, 2}}, Output: txnOutput{false, []int{1, 0}}},
		"write skew": {Input: txnCall{If: 1, Then: []int{0}}, Output: txnOutput{true, []int{1}}},
		"stale":      {Input: txnCall{Equals: -1, Else: []int{1}}, Output: txnOutput{false, []int{0}}, Call: 2},
	} {
		first := porcupine.Operation{Input: txnCall{Then: []int{1, 2}}, Output: txnOutput{true, []int{1, 1}}, Return: 1}
		if second.Return = 3; porcupine.CheckOperations(transactions, []porcupine.Operation{first, second}) {
			t.Errorf("the model accepts: %s", name)
		}
	}
}

// A txnClient records what it does with the counters in the tables of a bank.
type txnClient struct {
	*bank
	id      int
	history *History
}

func (b *bank) counter(i int) client.KVAction {
	return client.KVAction{Table: b.tables()[i%2], Key: fmt.Sprintf("%c-counter", "clw"[i/2])}
}

// read reads a counter outside a transaction, by a get or a scan.
func (c txnClient) read(ctx context.Context, kv *client.KV, i int) (n int, err error) {
	var value []byte
	row, called := c.counter(i), c.history.Now()
	if rand.N(2) == 0 {
		_, value, err = kv.Get(ctx, *row.Table, row.Key)
	} else {
		keep := func(p client.KVPair) error { value = p.Value; return nil }
		err = kv.Scan(ctx, *row.Table, client.KVScan{Prefix: row.Key}, keep)
	}
	if err == nil {
		n, err = strconv.Atoi(string(value))
		c.history.Add(c.id, called, c.history.Now(), txnCall{Equals: -1, Else: []int{i}}, txnOutput{Values: []int{n}})
	}
	return n, err
}

func (c txnClient) step(ctx context.Context, kv *client.KV) {
	const n = len(txnState{})
	call := txnCall{If: rand.N(n), Then: rand.Perm(n)[:1+rand.N(3)], Else: rand.Perm(n)[:1+rand.N(n)]}
	var err error
	if call.Equals, err = c.read(ctx, kv, call.If); !c.tolerate(err) {
		return
	}
	row := c.counter(call.If)
	x := client.KVTxn{If: []client.KVCondition{{Table: row.Table, Key: row.Key, Value: fmt.Append(nil, call.Equals)}}}
	for _, i := range call.Then {
		x.Then = append(x.Then, client.KVAction{Table: c.counter(i).Table, Key: c.counter(i).Key, Add: new(int64(1))})
	}
	for _, i := range call.Else {
		x.Else = append(x.Else, client.KVAction{Table: c.counter(i).Table, Key: c.counter(i).Key, Get: true})
	}
	called := c.history.Now()
	res, err := kv.Txn(ctx, c.table, x)
	if !c.tolerate(err) {
		c.history.Lost(c.id, called, call, txnOutput{}, err)
		return
	}
	answer := txnOutput{Succeeded: res.Succeeded, Values: []int{}}
	for _, r := range res.Reads {
		res.Values = append(res.Values, r.KVPair)
	}
	for _, p := range res.Values {
		value, err := strconv.Atoi(string(p.Value))
		c.must(err)
		answer.Values = append(answer.Values, value)
	}
	c.history.Add(c.id, called, c.history.Now(), call, answer)
	_, err = c.read(ctx, kv, call.Then[0]) // its group may not have finished yet
	c.tolerate(err)
}

// operate uses a bank and its counters for a while. faults must return when its context ends.
func (b *bank) operate(ctx context.Context, d time.Duration, faults func(context.Context)) *History {
	b.open(ctx)
	for i := range len(txnState{}) {
		_, err := b.on(0).Put(ctx, *b.counter(i).Table, b.counter(i).Key, client.KVPut{Data: []byte("0"), Mode: 0o644})
		b.must(err)
	}
	history := NewHistory()
	users := []func(context.Context, *client.KV){
		b.reshape, b.second.reshape, b.pay, b.pay, b.pay, b.passToken,
		b.findToken, b.scanAccounts, b.getAccounts, b.watchAccounts,
	}
	for id := range 3 {
		users = append(users, txnClient{b, id, history}.step)
	}
	work, stop := context.WithTimeout(ctx, d+time.Minute)
	faulty, cancel := context.WithTimeout(work, d)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { b.runAll(work, ctx, users...) })
	faults(faulty)
	for (history.answered() < minTxnAnswers || !b.didEverything()) && pause(work, time.Second) { // after bad luck
	}
	stop()
	wg.Wait()
	return history
}

func newBank(t *testing.T, on func(int) *client.KV, groups []dc.GroupID, first, second client.Descriptor) *bank {
	of := func(table client.Descriptor) *restless {
		return &restless{t: t, on: on, table: table, groups: groups, pause: 40 * time.Millisecond}
	}
	return &bank{restless: of(first), second: of(second)}
}

// Under virtual time, while ranges split, merge and move, calls are lost or late, and leaders change.
func TestTransactionsInSimulation(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // see TestRangesMoveInSimulation
	runs, d := 2, 6*time.Second
	if long() {
		runs, d = 20, 20*time.Second
	}
	for run := 0; run < runs && !t.Failed(); run++ {
		var history *History
		synctest.Test(t, func(t *testing.T) {
			w := kvtest.New(3)
			defer w.Close()
			w.Latency = 2 * time.Millisecond
			nodes := []*client.KV{w.Client(), w.Client()}
			groups := []dc.GroupID{kvtest.First, kvtest.First + 1, kvtest.First + 2}
			b := newBank(t, func(n int) *client.KV { return nodes[n%2] }, groups, w.Table(), w.Table())
			b.hashed, b.second.hashed = run%2 == 1, run%2 == 0
			history = b.operate(t.Context(), d, func(work context.Context) {
				w.Trouble.Store(10)
				changeLeaders(work, w, 2*time.Second)
				w.Trouble.Store(0)
			})
			time.Sleep(10 * time.Second)
			b.close(t.Context())
			if time.Sleep(10 * time.Second); len(w.Records("ij")) > 0 {
				t.Errorf("intents or locks are left: %q", w.Records("ij"))
			}
		})
		history.Check(t, transactions, minTxnAnswers)
	}
}

// The same on three real nodes, while leaders are killed, cut off and stalled.
func TestTransactionsWhileNodesAreKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a cluster for many seconds")
	}
	var history *History
	synctest.Test(t, func(t *testing.T) {
		s := seated(t)
		r := s.restless()
		second, err := r.on(0).CreateTable(t.Context(), "second", 0o755)
		if err != nil {
			t.Fatal(err)
		}
		b := newBank(t, r.on, r.groups, s.table, second)
		history = b.operate(t.Context(), faultyTime(), func(work context.Context) {
			s.trouble(work, "kv/2", "kv/0", "kv/1")
		})
		s.c.WaitWhole()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		b.close(ctx)
	})
	history.Check(t, transactions, minTxnAnswers)
}
