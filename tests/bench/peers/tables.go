package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
)

const (
	tableRows = 10_000
	batchRows = 32
)

// rows are those of a table, of etcd or of Redis. One key is put or got by the plain call, more by the one for batches.
type rows interface {
	put(ctx context.Context, keys []string) error
	get(ctx context.Context, keys []string) error
}

var rowNames = func() (names []string) {
	for i := range tableRows {
		names = append(names, fmt.Sprintf("row%05d", i))
	}
	return names
}()

// tables: rows of 128 bytes by chance, in one range and in four, beside three etcd and one Redis that syncs before it answers.
func tables(ctx context.Context, b *bench) error {
	c, r, err := b.stores[0].(*missing).client(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	e, err := b.stores[1].dial(ctx, false)
	if err != nil {
		return err
	}
	defer e.close()
	one, stop, err := startRedis(ctx, b.tmp)
	if err != nil {
		return err
	}
	defer stop()
	kv := client.NewKV(c, client.NewMeta(c))
	fmt.Printf("%-44s %10s %10s %10s %8s %8s\n", "tables, rows a second", "dcd", "etcd", "Redis", "/etcd", "/Redis")
	for _, shape := range []struct{ ranges, atOnce int }{{1, 1}, {4, 1}, {4, batchRows}} {
		ours, err := b.table(ctx, kv, r, shape.ranges)
		if err != nil {
			return err
		}
		all := []rows{ours, etcdRows{e.(*etcdCaller).c}, one}
		if err := b.compareRows(ctx, all, shape.ranges, shape.atOnce); err != nil {
			return err
		}
		if err := kv.DropTable(ctx, ours.table, false); err != nil {
			return err
		}
	}
	return nil
}

// table makes one whose ranges stay as they are: so many, dealt out to the groups.
func (b *bench) table(ctx context.Context, kv *client.KV, r *remote, ranges int) (ours dcRows, err error) {
	ours.KV = kv
	if ours.table, err = kv.CreateTable(ctx, fmt.Sprint("t", rand.Uint32()), 0o755); err == nil {
		err = kv.Configure(ctx, ours.table, client.KVSettings{Auto: new(false)})
	}
	for i := 1; i < ranges && err == nil; i++ {
		err = kv.Split(ctx, ours.table, rowNames[i*tableRows/ranges])
	}
	for coming := ranges > 1; coming && err == nil; {
		groups, asked := kv.Groups(ctx, ranges)
		coming, err = groups.GetComing(), errors.Join(asked, sleep(ctx, time.Second))
	}
	if err == nil {
		r.status, err = b.stores[0].(*missing).status(ctx) // with the new groups
	}
	if err == nil {
		err = kv.Spread(ctx, ours.table)
	}
	return ours, err
}

func (b *bench) compareRows(ctx context.Context, all []rows, ranges, atOnce int) error {
	for _, s := range all {
		for some := range slices.Chunk(rowNames, 100) {
			if err := s.put(ctx, some); err != nil {
				return fmt.Errorf("%T: %w", s, err)
			}
		}
	}
	counts := b.counts
	if ranges > 1 {
		counts = counts[len(counts)-1:]
	}
	for i, op := range []func(rows, context.Context, []string) error{rows.put, rows.get} {
		for _, callers := range counts {
			line := fmt.Sprintf("%s, %d ranges, %d a call, %d callers", []string{"put", "get"}[i], ranges, atOnce, callers)
			if !strings.Contains(line, b.match) {
				continue
			}
			rates := make([][]float64, len(all))
			for turn := range b.rounds * len(all) {
				s := (turn + turn/len(all)) % len(all)
				rate, err := b.rowRate(ctx, callers, atOnce, func(keys []string) error { return op(all[s], ctx, keys) })
				if err != nil {
					return fmt.Errorf("%T: %w", all[s], err)
				}
				rates[s] = append(rates[s], rate)
			}
			m := func(s int) float64 { return middle(rates[s], 0.5) }
			fmt.Printf("%-44s %10.0f %10.0f %10.0f %7.2fx %7.2fx\n", line, m(0), m(1), m(2), m(0)/m(1), m(0)/m(2))
		}
	}
	return nil
}

// rowRate lets callers do op with rows that follow each other, from one by chance.
func (b *bench) rowRate(ctx context.Context, callers, atOnce int, op func(keys []string) error) (float64, error) {
	var g errgroup.Group
	var done atomic.Int64
	start := time.Now()
	for range callers {
		g.Go(func() (err error) {
			for ; time.Since(start) < b.time && err == nil; done.Add(int64(atOnce)) {
				err = op(rowNames[rand.N(tableRows-atOnce):][:atOnce])
			}
			return err
		})
	}
	err := g.Wait()
	return float64(done.Load()) / time.Since(start).Seconds(), errors.Join(err, sleep(ctx, 200*time.Millisecond))
}

type dcRows struct {
	*client.KV
	table client.Descriptor
}

func (t dcRows) put(ctx context.Context, keys []string) (err error) {
	if len(keys) == 1 {
		_, err = t.Put(ctx, t.table, keys[0], client.KVPut{Data: value, Mode: 0o644})
		return err
	}
	pairs := make([]client.KVPair, len(keys))
	for i, key := range keys {
		pairs[i] = client.KVPair{Key: key, Value: value}
	}
	_, err = t.Load(ctx, t.table, pairs)
	return err
}

func (t dcRows) get(ctx context.Context, keys []string) (err error) {
	if len(keys) == 1 {
		_, _, err = t.Get(ctx, t.table, keys[0])
		return err
	}
	found := 0
	err = t.Gets(ctx, t.table, keys, true, func(client.KVPair) error { found++; return nil })
	if err == nil && found != len(keys) {
		err = fmt.Errorf("%d of %d rows", found, len(keys))
	}
	return err
}

type etcdRows struct{ c *clientv3.Client }

func (e etcdRows) put(ctx context.Context, keys []string) error {
	return e.do(ctx, keys, func(key string) clientv3.Op { return clientv3.OpPut(key, string(value)) })
}

func (e etcdRows) get(ctx context.Context, keys []string) error {
	return e.do(ctx, keys, func(key string) clientv3.Op { return clientv3.OpGet(key) })
}

func (e etcdRows) do(ctx context.Context, keys []string, op func(string) clientv3.Op) error {
	var ops []clientv3.Op
	for _, key := range keys {
		ops = append(ops, op(key))
	}
	if len(ops) > 1 {
		ops = []clientv3.Op{clientv3.OpTxn(nil, ops, nil)}
	}
	_, err := e.c.Do(ctx, ops[0])
	return err
}

type redisRows struct{ c *redis.Client }

func startRedis(ctx context.Context, dir string) (r redisRows, stop func(), err error) {
	addresses, err := freeAddresses(1)
	if err != nil {
		return r, nil, err
	}
	host, port, _ := net.SplitHostPort(addresses[0])
	server := exec.Command("redis-server", "--bind", host, "--port", port, "--dir", dir, "--save", "", "--appendonly", "yes", "--appendfsync", "always")
	if err := server.Start(); err != nil {
		return r, nil, fmt.Errorf("%w (apt-get install redis-server)", err)
	}
	r.c = redis.NewClient(&redis.Options{Addr: addresses[0], PoolSize: 256})
	stop = func() {
		_ = r.c.Close()
		_ = server.Process.Kill()
		_ = server.Wait()
	}
	for range 50 {
		if err = errors.Join(sleep(ctx, 100*time.Millisecond), r.c.Ping(ctx).Err()); err == nil {
			return r, stop, nil
		}
	}
	stop()
	return r, nil, err
}

func (r redisRows) put(ctx context.Context, keys []string) error {
	var pairs []any
	for _, key := range keys {
		pairs = append(pairs, key, value)
	}
	return r.c.MSet(ctx, pairs...).Err()
}

func (r redisRows) get(ctx context.Context, keys []string) error { return r.c.MGet(ctx, keys...).Err() }
