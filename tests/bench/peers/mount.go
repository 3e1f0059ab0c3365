package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

var mountValue = []byte(strings.Repeat("v", 256))

// A mountLoad is one operation as a program does it on a file, and the call of etcd's client that it is compared with.
type mountLoad struct {
	name, tree string
	file       func(name string) error
	etcd       func(c caller, ctx context.Context, key string) error
	rows       int // that all callers go through in turn, or ownRow or newRows
}

const (
	ownRow  = 0  // each caller has one row
	newRows = -1 // each call has a name that was never used
)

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
	{"kv put", "kv", putFile, putKey, ownRow},
	{"kv create", "kv", putFile, putKey, newRows},
	{"kv get", "kv", getFile, caller.get, 20_000},
	{"kv reread", "kv", getFile, caller.get, ownRow},
	{"lock put", "lock", putFile, putKey, ownRow},
	{"lock get", "lock", getFile, caller.get, ownRow},
	{"flock", "lock", lockFile, caller.lock, ownRow},
}

// mountTargets is what a load runs on: three mounts of dcd, three null FUSE servers, and a connection to etcd's leader
// for each caller.
type mountTargets struct {
	ours, null []string
	etcd       []caller
}

// throughMounts measures what users get: every operation opens, uses and closes a file.
func throughMounts(ctx context.Context, b *bench) (err error) {
	var targets mountTargets
	cluster := b.stores[0].(*missing).cluster
	for n := range cluster.Nodes() {
		null, unmount, mountErr := b.mountNull(cacheDirectories)
		if mountErr != nil {
			return mountErr
		}
		defer func() { err = errors.Join(err, unmount()) }()
		targets.ours, targets.null = append(targets.ours, cluster.Mount(1+n)), append(targets.null, null)
	}
	for range slices.Max(b.counts) {
		c, err := b.stores[1].dial(ctx, false)
		if err != nil {
			return err
		}
		defer c.close()
		if err := c.mkdir(ctx, dir); err != nil {
			return err
		}
		targets.etcd = append(targets.etcd, c)
	}
	for _, load := range mountLoads {
		if !b.selected(load.name) {
			continue
		}
		if err := b.measureMountLoad(ctx, load, targets); err != nil {
			return fmt.Errorf("%s: %w", load.name, err)
		}
	}
	return nil
}

// keepInUse looks at dir on each mount until ctx ends. The leases on a directory grow during its first second of use,
// and would otherwise begin again in each round.
func keepInUse(ctx context.Context, mounts []string, dir string) {
	for sleep(ctx, 100*time.Millisecond) == nil {
		for _, mount := range mounts {
			_, _ = os.Stat(filepath.Join(mount, dir)) // the load reports any error
		}
	}
}

// fill creates the rows of a load on all targets.
func (t mountTargets) fill(ctx context.Context, load mountLoad) error {
	for _, mount := range slices.Concat(t.ours, t.null) {
		if err := os.MkdirAll(filepath.Join(mount, load.tree, dir), 0o755); err != nil {
			return err
		}
	}
	mounts := slices.Concat(t.null, t.ours[:1])
	if load.rows > 0 { // a mount creates the files of one directory one at a time
		var lines []byte
		for n := load.rows - 1; n >= 0; n-- { // in key order they would be packed, unlike rows that were put
			lines = fmt.Appendf(lines, "%s\t%s\n", filepath.Base(path(n)), mountValue)
		}
		if err := os.WriteFile(filepath.Join(t.ours[0], load.tree, dir, ".dc/load"), lines, 0); err != nil {
			return err
		}
		mounts = t.null
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(64)
	for n := range max(load.rows, len(t.etcd)) {
		group.Go(func() error {
			err := putKey(t.etcd[0], ctx, path(n))
			for _, mount := range mounts {
				if err == nil {
					err = putFile(filepath.Join(mount, load.tree, path(n)))
				}
			}
			return err
		})
	}
	return group.Wait()
}

func (b *bench) measureMountLoad(ctx context.Context, load mountLoad, t mountTargets) error {
	if err := t.fill(ctx, load); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	var using sync.WaitGroup
	defer using.Wait()
	defer stop()
	using.Go(func() { keepInUse(ctx, t.ours, filepath.Join(load.tree, dir)) })
	if err := sleep(ctx, 1500*time.Millisecond); err != nil {
		return err
	}
	var next atomic.Int64
	key := func(caller int) string {
		switch load.rows {
		case ownRow:
			return path(caller)
		case newRows:
			return fmt.Sprint(dir, "/new", next.Add(1))
		}
		return path(int(next.Add(1)) % load.rows)
	}
	onEtcd := func(ctx context.Context, n int) error { return load.etcd(t.etcd[n], ctx, key(n)) }
	for _, callers := range b.counts {
		var r, null result
		for round := range b.rounds {
			// The callers are spread over the mounts, and a lone caller uses another one in each round.
			on := func(mounts []string) func(context.Context, int) error {
				return func(_ context.Context, n int) error {
					return load.file(filepath.Join(mounts[(n+round)%len(mounts)], load.tree, key(n)))
				}
			}
			if load.rows == ownRow { // a warm-up, because the callers have just moved to other mounts
				if err := b.round(ctx, 0, callers, &result{}, on(t.ours)); err != nil {
					return err
				}
			}
			err := errors.Join(b.round(ctx, 0, callers, &r, on(t.ours)), b.round(ctx, 1, callers, &r, onEtcd),
				b.round(ctx, 0, callers, &null, on(t.null)))
			if err != nil {
				return err
			}
		}
		note := fmt.Sprintf("rounds %.0f-%.0f | %.0f-%.0f  null FUSE %.0f/s %.2fx  %s",
			slices.Min(r.rates[0]), slices.Max(r.rates[0]), slices.Min(r.rates[1]), slices.Max(r.rates[1]),
			null.rate(0), r.rate(0)/null.rate(0), r.note())
		rate(fmt.Sprintf("mount: %s, %d callers", load.name, callers), r.rate(0), r.rate(1), note)
	}
	return nil
}
