package lock_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

// A slowReplica takes its time for some commands.
type slowReplica struct {
	replica.Replica
	delay func(*command.LockCommand) time.Duration
}

func (r slowReplica) Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error) {
	c := &command.LockCommand{}
	if err := command.Unmarshal(body, c); err != nil {
		return nil, err
	}
	select {
	case <-time.After(r.delay(c)):
		return r.Replica.Propose(ctx, id, body)
	case <-ctx.Done():
		return nil, dc.Unavailable
	}
}

func newSlowCluster(t *testing.T, delay func(*command.LockCommand) time.Duration) *cluster {
	c := &cluster{t: t, local: rpc.NewLocal(), start: time.Now(), svc: lock.New(lock.Config{})}
	kind := c.svc.Kind()
	kind.Register(c.local)
	lead := kind.Lead
	kind.Lead = func(ctx context.Context, r replica.Replica) { lead(ctx, slowReplica{r, delay}) }
	c.rep = replica.NewMemory(group, kind)
	t.Cleanup(c.rep.Close)
	synctest.Wait()
	return c
}

func TestAKeyLeaseEndsOnTimeWhileManyOthersWaitForTheirEnd(t *testing.T) {
	const id = 7
	key := []byte("mine")
	for name, wantGone := range map[string]func(*testing.T, leaseWorld){
		"get": func(t *testing.T, w leaseWorld) {
			r, err := w.keys.Range(t.Context(), &command.KeyRangeRequest{Key: key})
			if w.check(err); r.Count != 0 {
				t.Errorf("got %v", r.Kvs)
			}
		},
		"range": func(_ *testing.T, w leaseWorld) { w.wantKeys() },
		"put": func(t *testing.T, w leaseWorld) {
			wantKind(t, w.put(t.Context(), "another", id, 1), dc.KeyLeaseNotFound)
		},
		"renew": func(t *testing.T, w leaseWorld) {
			if seconds := w.renew(id); seconds != 0 {
				t.Errorf("it was renewed for %d s", seconds)
			}
		},
		"time to live": func(t *testing.T, w leaseWorld) {
			l, err := w.keys.TimeToLive(t.Context(), id, true)
			if w.check(err); l.LeftSeconds != -1 {
				t.Errorf("got %v", l)
			}
		},
		"file": func(t *testing.T, w leaseWorld) {
			_, err := w.files.Stat(t.Context(), "etcd/mine")
			wantKind(t, err, dc.NotFound)
		},
		"append to the file": func(t *testing.T, w leaseWorld) {
			f, err := w.files.Put(t.Context(), "etcd/mine", client.LockPut{Value: []byte("new"), Append: true})
			if w.check(err); f.Size != 3 {
				t.Errorf("the key has %d bytes", f.Size)
			}
		},
		"write to the open file": func(t *testing.T, w leaseWorld) {
			_, err := w.files.Put(t.Context(), "etcd/mine", client.LockPut{MustExist: true})
			wantKind(t, err, dc.NotFound)
		},
		"batch": func(t *testing.T, w leaseWorld) {
			h := &dcpb.Header{Group: uint64(group), Principal: &dcpb.Principal{Node: 1}}
			h.Client, h.Seq, h.IssuedMs = 99, 1, time.Now().UnixMilli()
			put := &command.LockChange{Put: &command.LockPut{Path: "etcd/mine", MustExist: true}}
			batch := &command.LockBatch{Changes: []*command.LockChange{put}}
			_, err := w.svc.Batch(t.Context(), &dcpb.LockBatchRequest{Header: h, Batch: batch})
			w.check(err)
			w.wantKeys()
		},
		"create the file": func(t *testing.T, w leaseWorld) {
			_, err := w.files.Create(t.Context(), "etcd/mine", false, 0o644)
			w.check(err)
			w.wantKeys("mine")
		},
		"chmod": func(t *testing.T, w leaseWorld) {
			wantKind(t, w.files.SetAttr(t.Context(), "etcd/mine", new(uint32(0o600)), nil, nil, nil), dc.NotFound)
		},
		"remove": func(t *testing.T, w leaseWorld) {
			wantKind(t, w.files.Remove(t.Context(), "etcd/mine", false), dc.NotFound)
		},
		"rename": func(t *testing.T, w leaseWorld) {
			wantKind(t, w.files.Rename(t.Context(), "etcd/mine", "etcd/other", false), dc.NotFound)
		},
		"condition": func(t *testing.T, w leaseWorld) {
			r, err := w.files.Txn(t.Context(), client.LockTxn{
				If: []client.LockCondition{{Path: "etcd/mine", Present: true}},
			})
			if w.check(err); r.Then {
				t.Error("the key is present")
			}
		},
		"read in a batch of transactions": func(t *testing.T, w leaseWorld) {
			read := client.LockTxn{Then: []client.LockOp{{Verb: client.LockReadOp, Path: "etcd/mine"}}}
			for _, r := range w.files.Txns(t.Context(), []client.LockTxn{read, read}) {
				if w.check(r.Err); !r.Result.Reads[0].Absent {
					t.Errorf("got %v", r.Result.Reads)
				}
			}
		},
		"directory": func(t *testing.T, w leaseWorld) {
			files, err := w.files.List(t.Context(), "etcd", "", 10)
			if w.check(err); len(files) != 0 {
				t.Errorf("got %v", files)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := leaseWorld{cluster: newSlowCluster(t, func(c *command.LockCommand) time.Duration {
					if c.GetRevokeLease() != nil {
						return 100 * time.Millisecond
					}
					return 0
				})}
				w.files = w.node(1)
				w.keys = w.files.KeySpace("etcd")
				w.check(w.keys.Prepare(t.Context()))
				for other := range int64(1000) { // their ends take six seconds
					w.grant(t.Context(), 100+other, 5)
				}
				time.Sleep(time.Second)
				w.grant(t.Context(), id, 5, string(key))
				time.Sleep(5*time.Second + time.Millisecond)
				began := time.Now()
				if wantGone(t, w); time.Since(began) > time.Second {
					t.Errorf("it took %v", time.Since(began))
				}
			})
		})
	}
}

func TestASessionEndsOnTimeWhileOtherBackgroundWorkIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan time.Time, 1000)
		c := newSlowCluster(t, func(c *command.LockCommand) time.Duration {
			if c.GetEndSession().GetLost() {
				ended <- time.Now()
			}
			if c.GetAdvance() != nil {
				return time.Hour
			}
			return 0
		})
		var cut []time.Time
		for id := range dc.NodeID(2) {
			n := c.node(1 + id)
			for i := range 50 {
				path := fmt.Sprint("lock", id, i)
				n.take(t, path, true, false)
				c.node(dc.NodeID(100+100*int(id)+i)).waiting(t, t.Context(), path)
			}
			n.wire.cut.Store(true)
			cut = append(cut, time.Now())
			time.Sleep(time.Second) // the second ends while the locks of the first are handed on
		}
		for _, at := range cut {
			if took := (<-ended).Sub(at); took > dc.SessionTTL {
				t.Errorf("a session has ended %v after its node fell silent", took)
			}
		}
	})
}
