package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// snapshots measures writes with and without a snapshot, and then snapshots and clones of 100,000 files, first in one
// data group and then in three. -match selects "writes" or "take".
func snapshots(ctx context.Context, b *bench) error {
	store := b.stores[0].(*missing)
	here, there := store.cluster.Mount(1)+"/data", store.cluster.Mount(2)+"/data"
	if b.selected("writes") {
		if err := b.writesUnderSnapshots(ctx, here); err != nil {
			return err
		}
	}
	if !b.selected("take") {
		return nil
	}
	if err := takeSnapshots(ctx, "1 group", here+"/one", there+"/one"); err != nil {
		return err
	}
	spread := exec.CommandContext(ctx, "dcctl", "--dir", filepath.Join(b.tmp, store.name()), "--mount",
		store.cluster.Mount(1), "data", "spread", "--groups", "3", "--dirs", "all")
	if out, err := spread.CombinedOutput(); err != nil {
		return fmt.Errorf("dcctl data spread: %w: %s", err, out)
	}
	return takeSnapshots(ctx, "3 groups", here+"/three", there+"/three")
}

func timeCommand(dir, line string) (time.Duration, error) {
	start := time.Now()
	err := os.WriteFile(dir+"/.dc/ctl", []byte(line+"\n"), 0)
	return time.Since(start), err
}

// fillTree makes 100 directories of 1,000 files. Most are clones, which are as many rows as any other files.
func fillTree(dir string) (cloning time.Duration, err error) {
	var makers errgroup.Group
	for seed := range 5 {
		makers.Go(func() error {
			err := os.MkdirAll(fmt.Sprint(dir, "/0/", seed), 0o755)
			for i := 0; i < 200 && err == nil; i++ {
				err = put(fmt.Sprint(dir, "/0/", seed, "/", i), value, false)
			}
			return err
		})
	}
	err = makers.Wait()
	start := time.Now()
	for i := 1; i < 100 && err == nil; i++ {
		_, err = timeCommand(dir, fmt.Sprint("clone 0 ", i))
	}
	return time.Since(start), err
}

// takeSnapshots times snapshots while another node overwrites the files of the tree.
func takeSnapshots(ctx context.Context, label, here, there string) error {
	const count = 10
	cloning, err := fillTree(here)
	if err != nil {
		return err
	}
	var taking, done atomic.Bool
	var writer errgroup.Group
	writes := map[bool][]time.Duration{} // by whether a snapshot was being taken
	writer.Go(func() (err error) {
		for i := 0; !done.Load() && err == nil; i++ {
			start, during := time.Now(), taking.Load()
			err = overwrite(fmt.Sprint(there, "/0/", i%5, "/", i/5%200), value)
			during = during || taking.Load()
			writes[during] = append(writes[during], time.Since(start))
		}
		return err
	})
	took := make([]time.Duration, count)
	for i := 0; i < count && err == nil; i++ {
		if err = sleep(ctx, 200*time.Millisecond); err == nil {
			taking.Store(true)
			took[i], err = timeCommand(here, fmt.Sprint("snapshot ", i))
			err = errors.Join(err, sleep(ctx, 20*time.Millisecond))
			taking.Store(false)
		}
	}
	done.Store(true)
	if err := errors.Join(err, writer.Wait()); err != nil {
		return err
	}
	fmt.Printf("%s: snapshot of 100,000 files: median %s, worst of %d %s\n",
		label, short(middle(took, 0.5)), count, short(slices.Max(took)))
	fmt.Printf("%s: slowest write during a snapshot %s; between them median %s, slowest %s\n",
		label, short(middle(writes[true], 1)), short(middle(writes[false], 0.5)), short(middle(writes[false], 1)))
	fmt.Printf("%s: clone of 1,000 files: mean %s\n", label, short(cloning/99))
	return nil
}

func overwrite(name string, content []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}

// A snapshotLoad changes each of some files once, so that every change is the first since the snapshot.
type snapshotLoad struct {
	name             string
	files, sizeBytes int
	change           func(name string, content []byte) error
}

var snapshotLoads = []snapshotLoad{
	{"create 4 KiB", 100, 4 << 10, func(name string, p []byte) error { return put(name+".new", p, false) }},
	{"overwrite 4 KiB", 100, 4 << 10, overwrite},
	{"unlink", 100, 4 << 10, func(name string, _ []byte) error { return os.Remove(name) }},
	{"overwrite 16 MiB", 1, 16 << 20, overwrite},
}

// writesUnderSnapshots runs each load in turns with no snapshot in the cluster, and with one of its files.
func (b *bench) writesUnderSnapshots(ctx context.Context, data string) error {
	fmt.Printf(format, "", "snapshot", "plain", "ratio", "")
	for i, l := range snapshotLoads {
		rates := map[bool][]float64{}
		for turn := range 2 * b.rounds {
			snapshot := (turn+turn/2)%2 == 1
			took, err := l.run(fmt.Sprint(data, "/writes-", i, "-", turn), snapshot)
			if err := errors.Join(err, ctx.Err()); err != nil {
				return err
			}
			rates[snapshot] = append(rates[snapshot], float64(l.files)/took.Seconds())
		}
		with, plain := middle(rates[true], 0.5), middle(rates[false], 0.5)
		fmt.Printf("%-34s %12.1f/s %12.1f/s %7.2fx\n", l.name, with, plain, with/plain)
	}
	return nil
}

func (l snapshotLoad) run(dir string, snapshot bool) (took time.Duration, err error) {
	content := make([]byte, l.sizeBytes)
	_, _ = rand.Read(content)
	err = os.Mkdir(dir, 0o755)
	for i := 0; i < l.files && err == nil; i++ {
		err = put(fmt.Sprint(dir, "/", i), content, true)
	}
	if snapshot && err == nil {
		_, err = timeCommand(dir, "snapshot s")
	}
	start := time.Now()
	for i := 0; i < l.files && err == nil; i++ {
		err = l.change(fmt.Sprint(dir, "/", i), content)
	}
	if took = time.Since(start); snapshot && err == nil {
		_, err = timeCommand(dir, "drop-snapshot s")
	}
	return took, err
}
