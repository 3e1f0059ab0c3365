package lock_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
)

// preparedKeys returns a key space, and root's context.
func preparedKeys(t *testing.T, n node) (*client.KeySpace, context.Context) {
	keys, root := n.KeySpace("etcd"), dc.WithPrincipal(t.Context(), dc.System(1))
	if err := keys.Prepare(root); err != nil {
		t.Fatal(err)
	}
	return keys, root
}

func TestKeySpacesWaitForTheUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.oldNode.Store(true)
		n, root := c.node(1), dc.WithPrincipal(t.Context(), dc.System(1))
		if err := n.KeySpace("etcd").Prepare(root); !errors.Is(err, dc.Unavailable) {
			t.Errorf("a leader that knows of an old node answers %v", err)
		}
		if _, err := n.Stat(root, "etcd"); !errors.Is(err, dc.NotFound) {
			t.Errorf("the directory was made: %v", err)
		}
		early := client.NewLock(client.New(client.Config{
			Node: 2, Nodes: n.wire, Directory: n.wire, Format013: refusedWhile(&c.oldNode),
		}))
		defer early.Close(root)
		if err := early.KeySpace("etcd").Prepare(root); !errors.Is(err, dc.Unsupported) {
			t.Errorf("a client that knows of an old node answers %v", err)
		}
		c.oldNode.Store(false)
		user := dc.WithPrincipal(t.Context(), dc.Principal{UID: 9, GID: 9, Node: 1})
		if err := n.KeySpace("etcd").Prepare(user); !errors.Is(err, dc.Denied) {
			t.Errorf("a user makes a key space: %v", err)
		}
		preparedKeys(t, n)
	})
}

func TestConcurrentKeyCallsShareRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers = 64
		n := newCluster(t).node(1)
		keys, root := preparedKeys(t, n)
		together := func(call func(key []byte) error) {
			held := make(chan struct{})
			n.wire.delayed(func(string) { <-held })
			before := n.wire.calls.Load()
			var wg sync.WaitGroup
			for i := range callers {
				wg.Go(func() {
					if err := call(fmt.Append(nil, "k/", i)); err != nil {
						t.Error(err)
					}
				})
			}
			synctest.Wait()
			close(held)
			if wg.Wait(); n.wire.calls.Load() != before+2 {
				t.Errorf("%d callers made %d requests", callers, n.wire.calls.Load()-before)
			}
		}
		together(func(key []byte) error {
			_, err := keys.Put(root, &command.KeyPutRequest{Key: key, Value: key})
			return err
		})
		var revisions sync.Map
		together(func(key []byte) error {
			r, err := keys.Range(root, &command.KeyRangeRequest{Key: key})
			if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != string(key) {
				return fmt.Errorf("%s is %v: %w", key, r, err)
			}
			if other, shared := revisions.Swap(r.Kvs[0].ModRevision, key); shared {
				return fmt.Errorf("%s and %s have one revision", key, other)
			}
			return nil
		})
	})
}

func TestAWritingTxnReadsAnEarlierRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newCluster(t).node(1)
		keys, root := preparedKeys(t, n)
		old, err := n.Put(root, "etcd/a%2Fb", client.LockPut{Value: make([]byte, dc.MaxKeySpaceValueBytes)})
		if err != nil {
			t.Fatal(err)
		}
		key := []byte("a/b")
		r, err := keys.Txn(root, &command.KeyTxnRequest{Success: []*command.KeyRequestOp{
			{RequestPut: &command.KeyPutRequest{Key: key, Value: []byte("new")}},
			{RequestRange: &command.KeyRangeRequest{Key: key, Revision: int64(old.Version)}},
		}})
		if err != nil || len(r.Responses[1].ResponseRange.Kvs[0].Value) != dc.MaxKeySpaceValueBytes {
			t.Fatalf("the old value was not read: %v", err)
		}
		if _, err := keys.Compact(root, r.Revision); err != nil {
			t.Fatal(err)
		}
		_, err = keys.Range(root, &command.KeyRangeRequest{Key: key, Revision: int64(old.Version)})
		if totals, _ := n.Totals(root); !errors.Is(err, dc.KeyCompacted) || totals.Compacted != 0 {
			t.Errorf("after a compaction the read gives %v, and /dc/lock is compacted to %d", err, totals.Compacted)
		}
	})
}

func TestAUsersWatchGetsKeysThatAreTooLongForAName(t *testing.T) {
	inLeaseWorld(t, func(t *testing.T, w leaseWorld) {
		key := bytes.Repeat([]byte("k"), dc.MaxNameBytes+1)
		put, err := w.keys.Put(w.as(1000), &command.KeyPutRequest{Key: key})
		w.check(err)
		page, err := w.keys.Events(w.as(1000), key, nil, put.Revision, put.Revision)
		if w.check(err); len(page.Events) != 1 {
			t.Errorf("the events are %v", page.Events)
		}
	})
}
