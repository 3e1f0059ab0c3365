package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/tests/bench/internal/ordinary"
)

const (
	cachedFiles = 100
	manyRows    = 20_000
)

// callCosts are the figures of the loads here. The work is that of all servers, and RPCs are those between nodes.
var callCosts = []string{"per second", "CPU, µs each", "context switches each", "system calls each", "RPCs each"}

// costsOf returns a round in which callers repeat op on store s.
func (b *bench) costsOf(ctx context.Context, s, callers int, op func(caller int) error) func() ([]float64, error) {
	return func() ([]float64, error) {
		var r result
		err := b.round(ctx, s, callers, &r, func(_ context.Context, n int) error { return op(n) })
		return append([]float64{r.rate(s)}, r.work[s].each(r.ops[s])...), err
	}
}

// addCalls adds a build whose callers repeat op in dir. One caller uses the first mount, and more use all three.
func (v build) addCalls(
	ctx context.Context, c *comparison, callers int, dir string, op func(dir string, caller int) error,
) {
	dirs := make([]string, min(callers, v.cluster().Nodes()))
	for i := range dirs {
		dirs[i] = v.cluster().Mount(1+i) + "/" + dir + "/"
	}
	var ops atomic.Int64
	round := v.costsOf(ctx, 0, callers, func(n int) error {
		ops.Add(1)
		return op(dirs[n%len(dirs)], n)
	})
	c.add(v.name, func() ([]float64, error) {
		using, stop := context.WithCancel(ctx)
		defer stop()
		go keepInUse(using, dirs, "")
		if err := sleep(ctx, time.Second); err != nil {
			return nil, err
		}
		ops.Store(0)
		before, beforeErr := v.servedOf(ctx, "")
		figures, err := round()
		after, afterErr := v.servedOf(ctx, "")
		return append(figures, (after-before)/float64(ops.Load())), errors.Join(beforeErr, err, afterErr)
	})
}

func (b *bench) addEtcdCalls(ctx context.Context, c *comparison, callers int, op func(caller, int) error) error {
	call, err := b.connectToEtcd(ctx, c, callers, op)
	if err == nil {
		c.add("etcd", b.costsOf(ctx, 1, callers, call))
	}
	return err
}

// readPlainly and writePlainly make the calls that C or Python would. Go's package os also polls each file that it
// opens, and its runtime does that for one goroutine at a time.
func readPlainly(name string) error {
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	var buf [4096]byte
	err = unix.Fstat(fd, new(unix.Stat_t))
	total := 0
	for n := 1; n > 0 && err == nil; total += n {
		n, err = unix.Read(fd, buf[:])
	}
	if err == nil && total != len(mountValue) {
		err = fmt.Errorf("%s: read %d bytes, want %d", name, total, len(mountValue))
	}
	return errors.Join(err, unix.Close(fd))
}

func writePlainly(name string) error {
	fd, err := unix.Open(name, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	_, err = unix.Write(fd, mountValue)
	return errors.Join(err, unix.Close(fd))
}

func rowName(n int) string { return fmt.Sprint("k", n) }

// makeRows creates a table of so many rows, whose group the node of -leader leads.
func (v build) makeRows(ctx context.Context, rows int) (table string, _ error) {
	table = "kv/" + newName()
	var lines []byte
	for n := rows - 1; n >= 0; n-- { // in key order they would be packed, unlike rows that were put
		lines = fmt.Appendf(lines, "%s\t%s\n", rowName(n), mountValue)
	}
	dir := v.cluster().Mount(1) + "/" + table
	if err := os.Mkdir(dir, 0o755); err != nil {
		return "", err
	}
	return table, errors.Join(os.WriteFile(dir+"/.dc/load", lines, 0), v.pinLeaderOf(ctx, "kv/0"))
}

func readCachedFiles(ctx context.Context, v build, c *comparison) error {
	dir := v.cluster().Mount(1) + "/data/cached/"
	err := errors.Join(ordinary.Mkdir(dir), ordinary.Run(func() error { return createSmall(dir, cachedFiles) }))
	var next int
	v.forUser().addCalls(ctx, c, 1, "data/cached", func(dir string, _ int) error {
		next++
		return readPlainly(dir + rowName(next%cachedFiles))
	})
	return err
}

func createSmallFiles(ctx context.Context, v build, c *comparison) error {
	v.forUser().addCalls(ctx, c, 1, "data/small", func(dir string, _ int) error {
		return writePlainly(dir + newName())
	})
	return ordinary.Mkdir(v.cluster().Mount(1) + "/data/small")
}

// rowOverwrites is the load in which each of so many callers overwrites a row of its own.
func rowOverwrites(name string, callers int, put func(name string) error) speedLoad {
	ours := func(ctx context.Context, v build, c *comparison) error {
		table, err := v.makeRows(ctx, callers)
		v.addCalls(ctx, c, callers, table, func(dir string, n int) error { return put(dir + rowName(n)) })
		return err
	}
	reference := func(ctx context.Context, b *bench, c *comparison) error {
		return b.addEtcdCalls(ctx, c, callers, func(etcd caller, n int) error { return putKey(etcd, ctx, path(n)) })
	}
	return speedLoad{name, callCosts, ours, reference}
}

func readManyRows(ctx context.Context, v build, c *comparison) error {
	table, err := v.makeRows(ctx, manyRows)
	var next atomic.Int64
	v.addCalls(ctx, c, rowCallers, table, func(dir string, _ int) error {
		return readPlainly(dir + rowName(int(next.Add(1))%manyRows))
	})
	return err
}

func readManyEtcdKeys(ctx context.Context, b *bench, c *comparison) error {
	etcd, err := b.stores[1].dial(ctx, false)
	if err != nil {
		return err
	}
	defer etcd.close()
	var puts errgroup.Group
	puts.SetLimit(64)
	for n := range manyRows {
		puts.Go(func() error { return putKey(etcd, ctx, path(n)) })
	}
	if err := puts.Wait(); err != nil {
		return err
	}
	var next atomic.Int64
	return b.addEtcdCalls(ctx, c, rowCallers, func(etcd caller, _ int) error {
		return etcd.get(ctx, path(int(next.Add(1))%manyRows))
	})
}
