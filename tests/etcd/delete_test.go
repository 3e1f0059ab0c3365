package etcd

import (
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"missingos/srv/dc"
)

func fill(t *testing.T, cl *clientv3.Client, prefix string, count, valueBytes int) {
	value := strings.Repeat("x", valueBytes)
	var puts []clientv3.Op
	for i := range count {
		puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%06d", prefix, i), value))
		if len(puts) == dc.MaxKeyTxnOps || i == count-1 {
			_, err := cl.Txn(soon(t)).Then(puts...).Commit()
			must(t, err)
			puts = nil
		}
	}
}

func deleteLargePrefixes(t *testing.T, cl *clientv3.Client) {
	for count, valueBytes := range map[int]int{500: 10_000, dc.MaxKeyChanges + 1: 1} {
		fill(t, cl, "large/", count, valueBytes)
		ctx := soon(t)
		beside, err := cl.Put(ctx, "large0", "")
		must(t, err)
		events := cl.Watch(ctx, "large/", clientv3.WithPrefix(), clientv3.WithRev(beside.Header.Revision))
		out, err := cl.Delete(ctx, "large/", clientv3.WithPrefix(), clientv3.WithPrevKV())
		must(t, err)
		left, err := cl.Get(ctx, "large", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if must(t, err); int(out.Deleted) != count || len(out.PrevKvs) != count || left.Count != 1 {
			t.Fatalf("of %d keys, %d were deleted and %d returned; %d are left",
				count, out.Deleted, len(out.PrevKvs), left.Count)
		}
		for seen := 0; seen < count; {
			r := <-events
			if seen += len(r.Events); len(r.Events) == 0 {
				t.Fatalf("the watch has ended after %d of %d events: %v", seen, count, r.Err())
			}
		}
	}
}

func TestAFullKeySpaceIsDeletedByOneCall(t *testing.T) {
	cl := connect(t, start(t).endpoints...)
	fill(t, cl, "k/", dc.MaxKeySpaceKeys, 200)
	began := time.Now()
	out, err := cl.Delete(t.Context(), "k/", clientv3.WithPrefix())
	if must(t, err); out.Deleted != dc.MaxKeySpaceKeys {
		t.Errorf("%d keys were deleted", out.Deleted)
	}
	t.Log("the deletion took", time.Since(began))
}
