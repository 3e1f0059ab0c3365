package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

var mountValue = []byte(strings.Repeat("v", 256))

// A mountLoad is one operation as a program does it on a file, and the call of etcd's client that it is compared with.
type mountLoad struct {
	name, tree string
	file       func(name string) error
	etcd       func(c caller, ctx context.Context, key string) error
}

func putFile(name string) error { return os.WriteFile(name, mountValue, 0o644) }

func getFile(name string) error {
	got, err := os.ReadFile(name)
	if err == nil && len(got) != len(mountValue) {
		err = fmt.Errorf("%s: read %d bytes, want %d", name, len(got), len(mountValue))
	}
	return err
}

func lockFile(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	fd := int(f.Fd())
	return errors.Join(flock(fd, syscall.LOCK_EX), flock(fd, syscall.LOCK_UN), f.Close())
}

// flock repeats a call that a signal of Go's runtime has interrupted.
func flock(fd, how int) error {
	for {
		if err := syscall.Flock(fd, how); err != syscall.EINTR {
			return err
		}
	}
}

func putKey(c caller, ctx context.Context, key string) error { return c.put(ctx, key, mountValue) }

var mountLoads = []mountLoad{
	{"kv put", "kv", putFile, putKey},
	{"kv get", "kv", getFile, caller.get},
	{"lock put", "lock", putFile, putKey},
	{"lock get", "lock", getFile, caller.get},
	{"flock", "lock", lockFile, caller.lock},
}

// throughMounts measures what users get: every operation opens, uses and closes a file. The callers are spread over
// the three mounts, and each caller of etcd has a connection of its own to the leader.
func throughMounts(ctx context.Context, b *bench) error {
	for _, load := range mountLoads {
		for _, callers := range b.counts {
			r, err := b.measureMountLoad(ctx, load, callers)
			if err != nil {
				return fmt.Errorf("%s: %w", load.name, err)
			}
			rate(fmt.Sprintf("mount: %s, %d callers", load.name, callers), r.rate(0), r.rate(1), r.note())
		}
	}
	return nil
}

func (b *bench) measureMountLoad(ctx context.Context, load mountLoad, callers int) (*result, error) {
	cluster := b.stores[0].(*missing).cluster
	file := func(n, round int) string {
		return filepath.Join(cluster.Mount(1+(n+round)%cluster.Nodes()), load.tree, path(n))
	}
	if err := os.MkdirAll(filepath.Dir(file(0, 0)), 0o755); err != nil {
		return nil, err
	}
	peers := make([]caller, callers)
	for n := range peers {
		c, err := b.stores[1].dial(ctx, false)
		if err != nil {
			return nil, err
		}
		defer c.close()
		if err := errors.Join(c.mkdir(ctx, dir), putKey(c, ctx, path(n)), putFile(file(n, 0))); err != nil {
			return nil, err
		}
		peers[n] = c
	}
	r := &result{}
	for round := range b.rounds { // a lone caller uses another mount in each round
		ops := [2]func(context.Context, int) error{
			func(_ context.Context, n int) error { return load.file(file(n, round)) },
			func(ctx context.Context, n int) error { return load.etcd(peers[n], ctx, path(n)) },
		}
		for turn := range 2 {
			s := (round + turn) % 2
			if err := b.round(ctx, s, callers, r, ops[s]); err != nil {
				return nil, fmt.Errorf("%s: %w", b.stores[s].name(), err)
			}
		}
	}
	return r, nil
}
