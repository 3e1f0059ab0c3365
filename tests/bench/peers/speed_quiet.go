package main

// This file has what the kernel's long entries must not make worse: changes, and the daemon's memory.

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"missingos/tests/bench/internal/ordinary"
)

const (
	changedFiles = 100
	filesPerDir  = 1000
)

var (
	changeFigures = []string{"per second", "p99, ms"}
	walkFigures   = []string{"daemon's memory, MiB", "its growth, MiB", "files per second"}
)

// follower is a node that does not lead.
func (b *bench) follower() int { return b.leader%3 + 1 }

// createSmall fills a directory with so many files.
func createSmall(dir string, count int) (err error) {
	for n := 0; n < count && err == nil; n++ {
		err = writePlainly(filepath.Join(dir, rowName(n)))
	}
	return err
}

// changeCachedFiles overwrites each of some old files once. All nodes read it just before, since some builds would not
// keep it for longer.
func changeCachedFiles(ctx context.Context, v build, c *comparison) error {
	c.add(v.name, func() ([]float64, error) {
		dir := "/data/" + newName() + "/"
		var each []time.Duration
		var sum time.Duration
		change := func(name string) (err error) {
			for n := range v.cluster().Nodes() {
				err = errors.Join(err, readPlainly(v.cluster().Mount(1+n)+name))
			}
			start := time.Now()
			err = errors.Join(err, writePlainly(v.cluster().Mount(1)+name))
			took := time.Since(start)
			each, sum = append(each, took), sum+took
			return err
		}
		if err := ordinary.Mkdir(v.cluster().Mount(1) + dir); err != nil {
			return nil, err
		}
		err := ordinary.Run(func() error {
			err := errors.Join(createSmall(v.cluster().Mount(1)+dir, changedFiles), sleep(ctx, quietAfter))
			for n := 0; n < changedFiles && err == nil; n++ {
				err = change(dir + rowName(n))
			}
			return err
		})
		return []float64{changedFiles / sum.Seconds(), middle(each, 0.99).Seconds() * 1e3}, err
	})
	return nil
}

// walkManyFiles has a daemon that has just started serve a stat of each of -walk files.
func walkManyFiles(ctx context.Context, v build, c *comparison) error {
	const dir = "/data/walked"
	node := v.follower()
	memory := func() (float64, error) {
		u, err := measureUsage([]int{v.cluster().List()[node-1].PID})
		return float64(u.anonymous+u.shared) / (1 << 20), err
	}
	c.add(v.name, func() ([]float64, error) {
		top := v.cluster().Mount(node) + dir
		if err := v.shell(ctx, `dcctl local stop $1; dcctl local start $1`, fmt.Sprint(node)); err != nil {
			return nil, err
		}
		err := untilReady(ctx, func() error { _, err := os.Stat(top); return err })
		if err := errors.Join(err, v.pinLeader(ctx), sleep(ctx, quietAfter)); err != nil {
			return nil, err
		}
		before, beforeErr := memory()
		start, count := time.Now(), 0
		err = ordinary.Run(func() error {
			return filepath.WalkDir(top, func(_ string, e fs.DirEntry, err error) error {
				if err == nil && !e.IsDir() {
					count++
					_, err = e.Info()
				}
				return errors.Join(err, ctx.Err())
			})
		})
		rate := float64(count) / time.Since(start).Seconds()
		after, afterErr := memory()
		return []float64{after, after - before, rate}, errors.Join(beforeErr, err, afterErr)
	})
	return fillByCloning(v.cluster().Mount(1)+dir, v.walk)
}

// fillByCloning makes at least so many files below top. Creating each would take hours for a million.
func fillByCloning(top string, count int) error {
	if err := errors.Join(ordinary.Mkdir(top), ordinary.Mkdir(top+"/0")); err != nil {
		return err
	}
	return ordinary.Run(func() error {
		err := createSmall(top+"/0", min(count, filesPerDir))
		for n := 1; n*filesPerDir < count && err == nil; n++ {
			err = os.WriteFile(top+"/.dc/ctl", fmt.Appendf(nil, "clone 0 %d\n", n), 0)
		}
		return err
	})
}
