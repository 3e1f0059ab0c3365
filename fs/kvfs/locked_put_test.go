package kvfs_test

import (
	"context"
	"testing"

	"missingos/fs/kvfs"
	"missingos/srv/client"
	"missingos/srv/lock"
	"missingos/srv/replica"
	"missingos/srv/rpc"
)

// A slowStore calls delay before it sends a put of the value "late".
type slowStore struct {
	*store
	delay func(client.Descriptor)
}

func (s slowStore) Put(ctx context.Context, t client.Descriptor, key string, p client.KVPut) (client.KVRow, error) {
	if string(p.Data) == "late" {
		s.delay(t)
	}
	return s.store.Put(ctx, t, key, p)
}

func newLocks(t *testing.T) *client.Lock {
	local, kind := rpc.NewLocal(), lock.New(lock.Config{}).Kind()
	kind.Register(local)
	t.Cleanup(replica.NewMemory(group, kind).Close)
	return client.NewLock(client.New(client.Config{Node: 1, Nodes: wire{local}, Directory: wire{local}}))
}

func TestAWriteInFlightDoesNotFollowThatOfTheNextHolder(t *testing.T) {
	for name, write := range map[string]string{
		"through the lock's descriptor": `printf late >&9`,
		"replacing":                     `printf late > t/row`,
		"appending":                     `printf late >> t/row`,
	} {
		t.Run(name, func(t *testing.T) {
			locks, s := newLocks(t), newStore(t)
			loseLock := func(table client.Descriptor) {
				_ = locks.Close(t.Context()) // it may be called again
				if _, err := s.Put(t.Context(), table, "row", client.KVPut{Data: []byte("next holder")}); err != nil {
					t.Error(err)
				}
			}
			dir := mountTree(t, kvfs.NewWithLocks(slowStore{s, loseLock}, locks))
			expect(t, dir, `mkdir t; printf old > t/row; exec 9>> t/row; flock 9
				{ `+write+`; } 2>&1 | grep -o 'Stale file handle'
				cat t/row 2> /dev/null`, "Stale file handle\nnext holder")
		})
	}
}
