package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed txn.py
var txnScript string

const txnInFlight = 128

// pipelinedTxns compares one Python process that keeps 128 requests in flight on one txn descriptor with 128 callers
// of etcd, each with a connection to the leader. Each round uses another mount.
func pipelinedTxns(ctx context.Context, b *bench) error {
	if err := os.MkdirAll(filepath.Join(b.stores[0].(*missing).cluster.Mount(1), "kv/txn"), 0o755); err != nil {
		return err
	}
	peers := make([]caller, txnInFlight)
	for n := range peers {
		c, err := b.stores[1].dial(ctx, false)
		if err != nil {
			return err
		}
		defer c.close()
		if err := errors.Join(c.mkdir(ctx, dir), putKey(c, ctx, path(n))); err != nil {
			return err
		}
		peers[n] = c
	}
	put := func(ctx context.Context, n int) error { return putKey(peers[n], ctx, path(n)) }
	if err := b.compareTxns(ctx, "put", put); err != nil {
		return err
	}
	return b.compareTxns(ctx, "get", func(ctx context.Context, n int) error { return peers[n].get(ctx, path(n)) })
}

var txnLoads = []struct{ tree, dir, style, note string }{
	{"kv", "kv/txn", "batch", "128 requests in each write"},
	{"kv", "kv/txn", "window", "a write for each request"},
	{"lock", "lock", "batch", "128 requests in each write"},
}

func (b *bench) compareTxns(ctx context.Context, verb string, etcd func(context.Context, int) error) error {
	cluster := b.stores[0].(*missing).cluster
	peer, rates := &result{}, make([][]float64, len(txnLoads))
	for round := range b.rounds {
		for i, load := range txnLoads {
			file := filepath.Join(cluster.Mount(1+round%cluster.Nodes()), load.dir, ".dc/txn")
			out, err := exec.CommandContext(ctx, "python3", "-c", txnScript,
				file, verb, load.style, fmt.Sprint(b.time.Seconds()), fmt.Sprint(txnInFlight)).CombinedOutput()
			var answered, seconds float64
			if err == nil {
				_, err = fmt.Sscan(string(out), &answered, &seconds)
			}
			if err != nil {
				return fmt.Errorf("txn.py: %w: %s", err, out)
			}
			rates[i] = append(rates[i], answered/seconds)
		}
		if err := b.round(ctx, 1, txnInFlight, peer, etcd); err != nil {
			return fmt.Errorf("etcd: %w", err)
		}
	}
	for i, load := range txnLoads {
		rate(fmt.Sprintf("txn: %s %s, %s", load.tree, verb, load.style), middle(rates[i], 0.5), peer.rate(1), load.note)
	}
	return nil
}
