package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/tests/cluster"
)

// A reader scans a table and then follows it, while that is written, split and merged and its leader is killed under each: it sees every count once.
func TestAScanAndAWatchOutliveLeaders(t *testing.T) {
	const rows, adds = 30_000, 60
	c, ctx := cluster.Start(t, 3), t.Context()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	on := func(n int) *client.KV { return client.NewKV(c.Client(n), c.Meta(n)) }
	table, err := on(1).CreateTable(ctx, "t", 0o755)
	check(err)
	check(on(1).SetTableHistory(ctx, table, time.Hour))
	for from := 0; from < rows; from += 500 {
		var batch []client.KVPair
		for i := range 500 {
			batch = append(batch, client.KVPair{Key: fmt.Sprintf("k%05d", from+i), Value: make([]byte, 1000)}) // more than the connection holds
		}
		_, err := on(1).Load(ctx, table, batch)
		check(err)
	}
	st, err := on(1).TableStat(ctx, table)
	check(err)
	reader := int(st.Ranges[0].Leader)%c.Len() + 1
	kv := on(reader)
	upset := func() {
		for range adds / 2 {
			_, err := kv.Txn(ctx, table, client.KVTxn{Then: []client.KVAction{{Key: "n", Add: new(int64(1))}}})
			check(errors.Join(err, kv.Split(ctx, table, "m"), kv.Merge(ctx, table, "m")))
		}
		now, err := kv.TableStat(ctx, table)
		if check(err); int(now.Ranges[0].Leader) != reader {
			c.Kill(int(now.Ranges[0].Leader))
			c.Restart(int(now.Ranges[0].Leader))
		}
	}
	seen := 0
	check(kv.Scan(ctx, table, client.KVScan{}, func(p client.KVPair) error {
		if p.Key != fmt.Sprintf("k%05d", seen) {
			return fmt.Errorf("row %d is %s", seen, p.Key)
		}
		if seen++; seen == 1 {
			upset()
		}
		return nil
	}))
	for w, n := (&client.KVWatch{From: st.Revision + 1}), 0; n < adds; {
		changes, err := kv.Changes(ctx, table, w)
		check(err)
		for _, change := range changes {
			if n++; string(change.Value) != fmt.Sprint(n) || seen != rows {
				t.Fatalf("change %d is %+v, after %d rows", n, change, seen)
			} else if n == 1 {
				upset()
			}
		}
	}
}
