package shortlease_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/kv"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
)

// The real clients and services, on a clock that stands still unless all wait: no lease expires by chance.

const (
	lockGroup, kvGroup dc.GroupID = 2, 5

	name = "dir/value"
)

var table = client.Descriptor{Kind: "table", Name: "t", ID: 1, Group: kvGroup, Mode: 0o755}

// A node has both clients, and counts their calls.
type node struct {
	*rpc.Local
	rows    *client.KV
	files   *client.Lock
	calls   atomic.Int64
	latency time.Duration // of answers
}

func (n *node) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return n, nil }
func (n *node) Group(string) (dc.GroupID, error)                 { return lockGroup, nil }
func (n *node) Replicas(dc.GroupID) []dc.NodeID                  { return []dc.NodeID{1} }

func (n *node) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	n.calls.Add(1)
	defer time.Sleep(n.latency)
	return n.Local.Invoke(ctx, method, in, out)
}

// start returns two nodes of a cluster in which the row and the lock file called name have the value "old".
func start(t *testing.T, gate dc.Gate) (a, b *node) { return startWith(t, gate, gate) }

func startWith(t *testing.T, gate, format013 dc.Gate) (a, b *node) {
	local, leader := rpc.NewLocal(), &struct{ *replica.Memory }{}
	describe := func(context.Context, string, uint64) (string, dc.Perm, dc.GroupID, error) {
		return table.Name, table.Perm(), kvGroup, nil
	}
	rows := kv.New(kv.Config{Replicas: leader, Format012: gate, Format013: format013, Describe: describe}).Kind()
	files := lock.New(lock.Config{Format012: gate}).Kind()
	rows.Register(local)
	files.Register(local)
	leader.Memory = replica.NewMemory(kvGroup, rows)
	t.Cleanup(leader.Close)
	t.Cleanup(replica.NewMemory(lockGroup, files).Close)
	a, b = &node{Local: local}, &node{Local: local}
	for i, n := range []*node{a, b} {
		c := client.New(client.Config{Node: dc.NodeID(i + 1), Nodes: n, Directory: n})
		n.rows, n.files = client.NewKV(c, client.NewMeta(c)), client.NewLock(c)
		t.Cleanup(func() { _ = n.files.Close(context.Background()) })
	}
	must(t, failure(a.files.Mkdir(t.Context(), "dir", 0o755)))
	must(t, a.put(t.Context(), name, "old")...)
	time.Sleep(time.Second)
	return a, b
}

func failure[T any](_ T, err error) error { return err }

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Error(err)
		}
	}
}

func (n *node) put(ctx context.Context, name, value string) []error {
	return []error{
		failure(n.rows.Put(ctx, table, name, client.KVPut{Data: []byte(value)})),
		failure(n.files.Put(ctx, name, client.LockPut{Value: []byte(value)})),
	}
}

// read looks a name up in both trees, and reads it, as the mount does.
func (n *node) read(ctx context.Context, name string) string {
	ctx = client.WithShortLease(ctx)
	_, _ = n.rows.Stat(ctx, table, name)
	_, _ = n.files.Stat(ctx, name)
	row, value, _ := n.rows.Get(ctx, table, name)
	file, _ := n.files.Read(ctx, name)
	return fmt.Sprintf("%s %s %d", value, file.Value, row.UID+file.UID)
}

func TestALookupBringsTheValue(t *testing.T) {
	for calls, gate := range map[int64]dc.Gate{2: nil, 4: func() error { return dc.Unsupported }} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := start(t, gate)
			a.calls.Store(0)
			if got := a.read(t.Context(), name); got != "old old 0" || a.calls.Load() != calls {
				t.Errorf("read %q in %d calls, want %d", got, a.calls.Load(), calls)
			}
		})
	}
}

func TestALeaseGivesNoValueThatTheLeaderWouldRefuse(t *testing.T) {
	for mode, want := range map[uint32]string{0o644: "old old 0", 0o600: "  0"} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := start(t, nil)
			ctx := t.Context()
			must(t, a.rows.SetAttr(ctx, table, name, &mode, nil, nil, nil))
			must(t, a.files.SetAttr(ctx, name, &mode, nil, nil, nil))
			time.Sleep(time.Second)
			a.read(ctx, name)
			user := dc.Principal{UID: 7, GID: 7, Node: 1, Via: &dc.Delegation{Unchecked: true}}
			if got := a.read(dc.WithPrincipal(ctx, user), name); got != want {
				t.Errorf("mode %o: read %q, want %q", mode, got, want)
			}
		})
	}
}

func TestAReadSeesEveryChangeThatHasReturned(t *testing.T) {
	ctx, value, uid := context.Background(), []byte("new"), new(uint32(7))
	txn := client.KVTxn{Then: []client.KVAction{{Key: name, Put: value}}}
	load := []client.KVPair{{Key: name, Value: value}}
	lockTxn := client.LockTxn{Then: []client.LockOp{{Verb: client.LockPutOp, Path: name, Value: value}}}
	for i, c := range []struct {
		want   string
		change func(*node) error
	}{
		{"new old 0", func(n *node) error { return failure(n.rows.Put(ctx, table, name, client.KVPut{Data: value})) }},
		{"new old 0", func(n *node) error { return failure(n.rows.Txn(ctx, table, txn)) }},
		{"new old 0", func(n *node) error { return failure(n.rows.Load(ctx, table, load)) }},
		{"new old 0", func(n *node) error { return n.rows.Txns(ctx, table, []client.KVTxn{txn, txn})[0].Err }},
		{"old new 0", func(n *node) error { return failure(n.files.Txn(ctx, lockTxn)) }},
		{" old 0", func(n *node) error { return n.rows.Remove(ctx, table, name, false) }},
		{" old 0", func(n *node) error { return n.rows.Rename(ctx, table, "dir", "moved", false) }},
		{"old old 7", func(n *node) error { return n.rows.SetAttr(ctx, table, name, nil, uid, nil, nil) }},
		{"old new 0", func(n *node) error { return failure(n.files.Put(ctx, name, client.LockPut{Value: value})) }},
		{"old  0", func(n *node) error { return n.files.Remove(ctx, name, false) }},
		{"old  0", func(n *node) error { return n.files.Rename(ctx, "dir", "moved", false) }},
		{"old old 7", func(n *node) error { return n.files.SetAttr(ctx, name, nil, uid, nil, nil) }},
	} {
		for _, own := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				reader, writer := start(t, nil)
				if own {
					writer = reader
				}
				reader.read(ctx, name)
				began := time.Now()
				must(t, c.change(writer))
				if got := reader.read(ctx, name); got != c.want || own && time.Since(began) > 0 {
					t.Errorf("change %d, own %t: read %q after %s, want %q", i, own, got, time.Since(began), c.want)
				}
			})
		}
	}
}

func TestARowExpiresOnAllNodesAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := start(t, nil)
		ctx := t.Context()
		must(t, b.rows.SetTTL(ctx, table, name, 100*time.Millisecond))
		for range 10_000 {
			a.read(ctx, name)
			time.Sleep(300 * time.Microsecond)
			if failure(b.rows.Stat(ctx, table, name)) != nil {
				break
			}
		}
		if got := a.read(ctx, name); got != " old 0" {
			t.Errorf("read %q", got)
		}
	})
}

func TestAnEphemeralFileGoesOnAllNodesAtOnce(t *testing.T) {
	for _, withSession := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, b := start(t, nil)
			ctx := client.WithShortLease(t.Context())
			must(t, failure(b.files.Mkdir(ctx, "e", 0o755)), b.files.SetEphemeral(ctx, "e", true))
			_, kept, err := b.files.Keep(ctx, "e/f", true, 0o644)
			time.Sleep(time.Millisecond)
			if must(t, err, failure(a.files.Stat(ctx, "e/f"))); withSession {
				must(t, b.files.Close(ctx))
			} else {
				must(t, kept.Release(ctx))
			}
			if _, err := a.files.Stat(ctx, "e/f"); dc.KindOf(err) != dc.NotFound {
				t.Errorf("with its session %t: %v", withSession, err)
			}
		})
	}
}

func TestBatchesKeepAndGiveUpLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := start(t, nil)
		a.latency, b.latency = 10*time.Microsecond, 7*time.Microsecond
		var callers sync.WaitGroup
		for i := range 8 {
			callers.Go(func() {
				for round, writer := range []*node{a, a, a, b, b} {
					must(t, writer.put(t.Context(), fmt.Sprint(i), fmt.Sprint(round))...)
					if got, want := a.read(t.Context(), fmt.Sprint(i)), fmt.Sprint(round, round, 0); got != want {
						t.Errorf("caller %d read %q, want %q", i, got, want)
					}
				}
			})
		}
		callers.Wait()
	})
}

func TestReadersWaitForAnAnnouncedTruncation(t *testing.T) {
	for i := range 4 {
		synctest.Test(t, func(t *testing.T) {
			a, b := start(t, nil)
			ctx, writer := t.Context(), []*node{a, b}[i%2]
			if a.read(ctx, name); i < 2 {
				must(t, writer.rows.HoldReaders(ctx, table, name, client.NewReplacement(), false))
			} else {
				must(t, writer.files.HoldReaders(ctx, name, client.NewReplacement(), false))
			}
			began := time.Now()
			if a.read(ctx, name); time.Since(began) != dc.ReplacePause {
				t.Errorf("case %d: the reader waited %s", i, time.Since(began))
			}
		})
	}
}

func TestALazyEndTravelsWithALookupOrAlone(t *testing.T) {
	for _, own := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			writer, reader := start(t, nil)
			if own {
				reader = writer
			}
			ctx := t.Context()
			for _, name := range []string{"first", name} {
				r := client.NewReplacement()
				must(t, writer.put(client.WithReplacement(ctx, r), name, "new")...)
				r.EndLazily()
				go func() { must(t, writer.rows.HoldReaders(ctx, table, name, r, true)) }()
				go func() { must(t, writer.files.HoldReaders(ctx, name, r, true)) }()
				time.Sleep(time.Microsecond)
			}
			writer.calls.Store(0)
			began := time.Now()
			if got := reader.read(ctx, name); got != "new new 0" || time.Since(began) > time.Millisecond {
				t.Errorf("own %t: read %q after %s", own, got, time.Since(began))
			}
			if time.Sleep(time.Second); writer.calls.Load() != 2 {
				t.Errorf("own %t: %d calls, want one in each tree", own, writer.calls.Load())
			}
		})
	}
}
