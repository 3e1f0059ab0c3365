package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"missingos/srv/client"
)

// failover: kill -9 of the leader of kv, and how long a client that writes all the time waits. Nothing acknowledged may be lost.
func failover(ctx context.Context, b *bench) error {
	c, r, err := b.dial(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	kv := client.NewKV(c, client.NewMeta(c))
	table, err := kv.CreateTable(ctx, fmt.Sprint("failover", os.Getpid()), 0o755)
	if err != nil {
		return err
	}
	defer func() { _ = kv.DropTable(context.WithoutCancel(ctx), table, false) }()
	const rounds = 3
	var gaps []time.Duration
	lost := 0
	for i := range rounds {
		gap, missing, err := b.kill(ctx, kv, table, i)
		if err != nil {
			return err
		}
		gaps, lost = append(gaps, gap), lost+missing
	}
	slices.Sort(gaps)
	b.table.figure("failover", "kill -9 of the leader to next write", short(gaps[len(gaps)/2]), fmt.Sprintf("%d rounds, longest %s; %d acknowledged writes lost", rounds, short(gaps[len(gaps)-1]), lost))
	if lost > 0 {
		return errors.New("acknowledged writes were lost")
	}
	return nil
}

// kill does one round: it gives the longest time between two acknowledged writes around the kill, and how many of them are gone afterwards.
func (b *bench) kill(ctx context.Context, kv *client.KV, table client.Descriptor, round int) (gap time.Duration, missing int, err error) {
	leader, err := b.leader(ctx, "kv/0")
	if err != nil {
		return 0, 0, err
	}
	work, stop := context.WithCancel(ctx)
	defer stop()
	key := func(n int) string { return fmt.Sprintf("%d/%08d", round, n) }
	done := make(chan int)
	var longest time.Duration
	go func() { // one writer; it counts what was acknowledged
		n, last := 0, time.Now()
		for work.Err() == nil {
			op, cancel := context.WithTimeout(ctx, 20*time.Second)
			_, err := kv.Put(op, table, key(n), client.KVPut{Data: value})
			cancel()
			if err != nil {
				break
			}
			n++
			longest, last = max(longest, time.Since(last)), time.Now()
		}
		done <- n
	}()
	err = errors.Join(sleep(ctx, time.Second), b.cluster.Kill(ctx, leader), sleep(ctx, 6*time.Second), b.cluster.Start(ctx, leader), sleep(ctx, 2*time.Second))
	stop()
	acknowledged := <-done
	if err != nil {
		return 0, 0, err
	}
	found := 0
	err = kv.Scan(ctx, table, client.KVScan{From: key(0), To: key(acknowledged), KeysOnly: true}, func(client.KVPair) error { found++; return nil })
	return longest, acknowledged - found, err
}
