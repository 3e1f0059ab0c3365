package etcd

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"missingos/tests/internal/order"
)

// A change reads a key, or gives it a value that no other has; "" deletes it. With a condition it does so only if the
// key has that value.
type change struct {
	key       string
	writes    bool
	value     string
	condition *string
}

// An outcome has the key before the change.
type outcome struct {
	unknown bool
	before  register
}

// A register is a key's value, and the number of writes since it was created.
type register struct {
	value   string
	version int64
}

var registers = porcupine.Model{
	Init: func() any { return register{} },
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byKey := map[string][]porcupine.Operation{}
		for _, op := range history {
			byKey[op.Input.(change).key] = append(byKey[op.Input.(change).key], op)
		}
		return slices.Collect(maps.Values(byKey))
	},
	Step: func(state, input, output any) (bool, any) {
		r, c, o := state.(register), input.(change), output.(outcome)
		next := r
		if c.writes && (c.condition == nil || *c.condition == r.value) {
			if next = (register{c.value, r.version + 1}); c.value == "" {
				next = register{}
			}
		}
		return o.unknown || o.before == r, next
	},
}

// do makes a change with the request that a program would use, and returns the revision of the response too.
func (c change) do(ctx context.Context, cl *clientv3.Client) (before register, revision int64, _ error) {
	op := clientv3.OpGet(c.key)
	switch {
	case c.condition != nil:
		holds := clientv3.Compare(clientv3.Value(c.key), "=", *c.condition)
		if *c.condition == "" {
			holds = clientv3.Compare(clientv3.CreateRevision(c.key), "=", 0)
		}
		op = clientv3.OpTxn([]clientv3.Cmp{holds}, []clientv3.Op{op, clientv3.OpPut(c.key, c.value)}, []clientv3.Op{op})
	case c.writes && c.value == "":
		op = clientv3.OpDelete(c.key, clientv3.WithPrevKV())
	case c.writes:
		op = clientv3.OpPut(c.key, c.value, clientv3.WithPrevKV())
	}
	r, err := cl.Do(ctx, op)
	var found []*mvccpb.KeyValue
	switch {
	case err != nil:
		return before, 0, err
	case r.Txn() != nil:
		found, revision = r.Txn().Responses[0].GetResponseRange().Kvs, r.Txn().Header.Revision
	case r.Del() != nil:
		found, revision = r.Del().PrevKvs, r.Del().Header.Revision
	case r.Put() != nil:
		found, revision = append(found, r.Put().PrevKv), r.Put().Header.Revision
	default:
		found, revision = r.Get().Kvs, r.Get().Header.Revision
	}
	for _, kv := range found {
		before = register{string(kv.GetValue()), kv.GetVersion()}
	}
	return before, revision, nil
}

// unknownPerRound bounds the time of the check, which is exponential in the unknown outcomes of a key.
const unknownPerRound = 9

// A recorder keeps the history of several clients.
type recorder struct {
	t        *testing.T
	began    time.Time
	answered atomic.Int64
	unknown  atomic.Int64
	round    atomic.Int64 // is a part of each key, so that few unknown outcomes share one
	latest   atomic.Int64 // a revision that has been answered

	mu      sync.Mutex
	history []porcupine.Operation
}

func (r *recorder) work(ctx context.Context, id int, cl *clientv3.Client) {
	random, seen := rand.New(rand.NewPCG(uint64(id), 0)), map[string]string{}
	for n := 0; ctx.Err() == nil; n++ {
		c := change{key: fmt.Sprint(r.round.Load(), "/", random.IntN(3))}
		kind := random.IntN(10)
		if c.writes = kind >= 4; kind >= 5 {
			c.value = fmt.Sprint(id, ".", n)
		}
		if kind >= 7 {
			c.condition = new(seen[c.key])
		}
		least := r.latest.Load()
		op := porcupine.Operation{ClientId: id, Input: c, Call: int64(time.Since(r.began))}
		call, cancel := context.WithTimeout(ctx, 5*time.Second)
		before, revision, err := c.do(call, cl)
		cancel()
		op.Output, op.Return = outcome{err != nil, before}, int64(time.Since(r.began))
		switch {
		case err != nil && !c.writes:
			continue
		case err != nil:
			op.Return = order.Never
			if r.unknown.Add(1)%unknownPerRound == 0 {
				r.round.Add(1)
			}
			time.Sleep(200 * time.Millisecond)
		case revision < least:
			r.t.Errorf("%+v is answered with revision %d after another with %d", c, revision, least)
		default:
			seen[c.key] = before.value
			r.latest.Store(revision)
			r.answered.Add(1)
		}
		r.mu.Lock()
		r.history = append(r.history, op)
		r.mu.Unlock()
	}
}

func (r *recorder) awaitProgress() {
	goal, ctx := r.answered.Load()+1000, soon(r.t)
	for r.answered.Load() < goal {
		if time.Sleep(10 * time.Millisecond); ctx.Err() != nil {
			r.t.Fatal("the clients make no progress")
		}
	}
}

func TestHistoriesAreLinearizableWhileLeadersAreKilled(t *testing.T) {
	c, r := start(t), &recorder{t: t, began: time.Now()}
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	for id := range 6 {
		cl := connect(t, c.endpoints...)
		clients.Go(func() { r.work(ctx, id, cl) })
	}
	for node := 1; node <= 3; node++ { // the leader is among them
		r.awaitProgress()
		c.Run(t, "local", "kill", strconv.Itoa(node))
		r.awaitProgress()
		c.Run(t, "local", "start", strconv.Itoa(node))
	}
	r.awaitProgress()
	cancel()
	clients.Wait()
	if err := order.Check(registers, r.history); err != nil {
		t.Errorf("%d operations: %v", len(r.history), err)
	}
}
