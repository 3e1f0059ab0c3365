package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// A quotaLoad writes to a table or topic.
type quotaLoad struct {
	name, tree, settings string
	file                 func(caller int) string
}

// tableQuotas measures puts and publishes through the mounts, under a quota and without one.
func tableQuotas(ctx context.Context, b *bench) error {
	row, log := func(n int) string { return fmt.Sprint("k", n) }, func(int) string { return "log" }
	fmt.Printf(format, "", "quota", "plain", "ratio", "")
	for _, load := range []quotaLoad{
		{"put, 1 group", "kv", "ranges manual\n", row},
		{"publish, 1 group", "topics", "partitions 1\n", log},
		{"put, 3 groups", "kv", "ranges manual\nhash 3\nspread\n", row},
		{"publish, 3 groups", "topics", "partitions 3\n", log},
	} {
		if !b.selected(load.name) {
			continue
		}
		if err := b.measureQuotaLoad(ctx, load); err != nil {
			return fmt.Errorf("%s: %w", load.name, err)
		}
	}
	return nil
}

// measureQuotaLoad switches the quota of one table or topic on and off, so that both sides have the same leaders.
func (b *bench) measureQuotaLoad(ctx context.Context, load quotaLoad) error {
	cluster := b.stores[0].(*missing).cluster
	dir := func(n int) string { return filepath.Join(cluster.Mount(1+n%cluster.Nodes()), load.tree, "quota") }
	ctl := func(lines string) error { return os.WriteFile(dir(0)+"/.dc/ctl", []byte(lines), 0) }
	if err := errors.Join(os.Mkdir(dir(0), 0o755), ctl(load.settings)); err != nil {
		return err
	}
	write := func(_ context.Context, n int) error { return putFile(filepath.Join(dir(n), load.file(n))) }
	for _, callers := range b.counts {
		var sides [2]result
		for turn := range 2 * b.rounds {
			side := (turn + turn/2) % 2
			setting := []string{"quota bytes 1G", "quota bytes off"}[side]
			if err := errors.Join(ctl(setting), b.round(ctx, 0, callers, &sides[side], write)); err != nil {
				return err
			}
		}
		quota, plain := sides[0].rate(0), sides[1].rate(0)
		fmt.Printf(format, fmt.Sprintf("%s, %d callers", load.name, callers), fmt.Sprintf("%.0f/s", quota),
			fmt.Sprintf("%.0f/s", plain), fmt.Sprintf("%.2fx", quota/plain), "")
	}
	return ctl("drop")
}
