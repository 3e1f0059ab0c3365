package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// onTable runs something on a new table whose ranges stay as they are.
func (b *bench) onTable(ctx context.Context, run func(kv *client.KV, table client.Descriptor) error) error {
	c, r, err := b.dial(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	kv := client.NewKV(c, client.NewMeta(c))
	table, err := kv.CreateTable(ctx, fmt.Sprint("bench", rand.Uint32()), 0o755)
	if err != nil {
		return err
	}
	defer func() { _ = kv.DropTable(context.WithoutCancel(ctx), table, false) }()
	if err := kv.Configure(ctx, table, client.KVSettings{Auto: new(false)}); err != nil {
		return err
	}
	return run(kv, table)
}

// mountCalls: write(2) and read(2) of an open row, beside the same call of the client and the same system call on a null FUSE mount, in turns.
func mountCalls(ctx context.Context, b *bench) error {
	return b.onTable(ctx, func(kv *client.KV, table client.Descriptor) error {
		return b.onFloors(func(where, dir string) error {
			if where == "disk" {
				return nil
			}
			var files [2]*os.File
			for i, dir := range []string{filepath.Join(b.cluster.Mount(1), "kv", table.Name), dir} {
				f, err := os.Create(filepath.Join(dir, "k"))
				if err != nil {
					return err
				}
				defer f.Close()
				files[i] = f
			}
			buf := make([]byte, 4096)
			return errors.Join(
				b.compareCalls("put: write(2)", files, func(fd int) (int, error) { return unix.Pwrite(fd, value, 0) }, func() error {
					_, err := kv.Put(ctx, table, "k", client.KVPut{Data: value})
					return err
				}),
				b.compareCalls("get: read(2)", files, func(fd int) (int, error) { return unix.Pread(fd, buf, 0) }, func() error {
					_, _, err := kv.Get(ctx, table, "k")
					return err
				}))
		})
	})
}

func (b *bench) compareCalls(what string, files [2]*os.File, call func(fd int) (int, error), byClient func() error) error {
	on := func(f *os.File) func() error {
		return func() error {
			_, err := call(int(f.Fd()))
			return err
		}
	}
	var took [3]time.Duration
	rounds := time.Duration(0)
	for began := time.Now(); time.Since(began) < b.time; rounds++ {
		for i, op := range []func() error{on(files[0]), byClient, on(files[1])} {
			start := time.Now()
			if err := op(); err != nil {
				return err
			}
			took[i] += time.Since(start)
		}
	}
	b.table.figure("mount", what+" / (client + null FUSE)", fmt.Sprintf("%.2fx", float64(took[0])/float64(took[1]+took[2])),
		fmt.Sprintf("%s / (%s + %s)", short(took[0]/rounds), short(took[1]/rounds), short(took[2]/rounds)))
	return nil
}

// rangeChanges: gets of a range of 64 MiB while nothing happens to it, while it is split and merged, and while it moves.
func rangeChanges(ctx context.Context, b *bench) error {
	const rows, perCall, callers = 640_000, 1000, 4
	err := b.onTable(ctx, func(kv *client.KV, _ client.Descriptor) error { // a client of the bench knows the groups that there were before it
		for {
			if groups, err := kv.Groups(ctx, 2); err != nil || !groups.Coming {
				return err
			}
			time.Sleep(time.Second)
		}
	})
	if err != nil {
		return err
	}
	return b.onTable(ctx, func(kv *client.KV, table client.Descriptor) error {
		key := func(n int) string { return fmt.Sprintf("%020d", n) }
		for from := 0; from < rows; from += perCall {
			batch := make([]client.KVPair, perCall)
			for i := range batch {
				batch[i] = client.KVPair{Key: key(from + i), Value: value[:80]}
			}
			if _, err := kv.Load(ctx, table, batch); err != nil {
				return err
			}
		}
		groups, err := kv.Groups(ctx, 0)
		if err = errors.Join(err, sleep(ctx, 3*time.Second)); err != nil {
			return err
		}
		other := dc.GroupID(groups.Groups[0])
		if other == table.Group {
			other = dc.GroupID(groups.Groups[1])
		}
		var usual time.Duration
		for _, during := range []struct {
			what string
			do   func(context.Context) error
		}{
			{"at rest", func(ctx context.Context) error { return sleep(ctx, b.time) }},
			{"during splits", func(ctx context.Context) (err error) {
				for i := 0; i < 3 && err == nil; i++ {
					err = errors.Join(kv.Split(ctx, table, key(rows/2)), kv.Merge(ctx, table, key(rows/2)))
				}
				return err
			}},
			{"during a move", func(ctx context.Context) error { return kv.Move(ctx, table, "", other) }},
		} {
			work, stop := context.WithTimeout(ctx, 5*time.Minute)
			done := make(chan error)
			go func() {
				err := during.do(work)
				stop()
				done <- err
			}()
			r := measure(work, callers, time.Hour, func(context.Context, int, int) error {
				_, _, err := kv.Get(ctx, table, key(rand.N(rows)))
				return err
			})
			if err := <-done; err != nil {
				return err
			}
			usual = cmp.Or(usual, r.percentile(0.99))
			b.table.rate("ranges", fmt.Sprintf("get %s (%.1f s): p99 %.1fx", during.what, r.took.Seconds(), float64(r.percentile(0.99))/float64(usual)), callers, r)
		}
		return nil
	})
}
