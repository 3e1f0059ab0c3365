package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"
)

// indexedRow returns a value of 128 bytes. Its field "id" is different for each n, and not in the order of n.
func indexedRow(n int) []byte {
	return fmt.Appendf(nil, `{"name":"user %07d","id":"%s","note":"%078d"}`, n, indexedID(n), 0)
}

func indexedID(n int) string { return fmt.Sprintf("u%08x", uint32(n)*2654435761) }

// indexPuts measures puts through the mounts with one index and with none. Every put changes the indexed field. Both
// sides use one table, so that they have the same leaders.
func indexPuts(ctx context.Context, b *bench) error {
	fmt.Printf(format, "", "index", "plain", "cost", "")
	for _, load := range []struct{ name, settings, index string }{
		{"json", "ranges manual\n", "json:.id"},
		{"unique", "ranges manual\n", "json:.id unique"},
		{"text", "ranges manual\n", "text"},
		{"unique, 3 groups", "ranges manual\nhash 3\nspread\n", "json:.id unique"},
	} {
		if !b.selected(load.name) {
			continue
		}
		if err := b.measureIndexPuts(ctx, load.name, load.settings, load.index); err != nil {
			return fmt.Errorf("%s: %w", load.name, err)
		}
	}
	return nil
}

func (b *bench) measureIndexPuts(ctx context.Context, name, settings, index string) error {
	cluster := b.stores[0].(*missing).cluster
	dir := func(n int) string { return filepath.Join(cluster.Mount(1+n%cluster.Nodes()), "kv/indexed") }
	ctl := func(lines string) error { return os.WriteFile(dir(0)+"/.dc/ctl", []byte(lines), 0) }
	if err := errors.Join(os.Mkdir(dir(0), 0o755), ctl(settings)); err != nil {
		return err
	}
	var serial atomic.Int64
	put := func(_ context.Context, n int) error {
		return os.WriteFile(fmt.Sprint(dir(n), "/k", n), indexedRow(int(serial.Add(1))), 0o644)
	}
	for _, callers := range b.counts {
		var sides [2]result
		for turn := range 2 * b.rounds {
			side := (turn + turn/2) % 2
			before, after := []string{"index i " + index, "\n"}[side], []string{"drop-index i", "\n"}[side]
			if err := errors.Join(ctl(before), b.round(ctx, 0, callers, &sides[side], put), ctl(after)); err != nil {
				return err
			}
		}
		indexed, plain := sides[0].rate(0), sides[1].rate(0)
		fmt.Printf(format, fmt.Sprintf("%s, %d callers", name, callers), fmt.Sprintf("%.0f/s", indexed),
			fmt.Sprintf("%.0f/s", plain), fmt.Sprintf("%.2fx", plain/indexed), "")
	}
	return ctl("drop")
}

// indexLookups lists the directories of random values in tables of 100,000 and of a million rows, in turns. The tables
// have the default settings, and every node asks equally often.
func indexLookups(ctx context.Context, b *bench) error {
	cluster, sizes := b.stores[0].(*missing).cluster, [2]int{1_000_000, 100_000}
	dir := func(node, side int) string { return fmt.Sprint(cluster.Mount(node), "/kv/rows", sizes[side]) }
	fmt.Printf(format, "", "1,000,000 rows", "100,000 rows", "ratio", "")
	show := func(what string, large, small time.Duration) {
		fmt.Printf(format, what, short(large), short(small), fmt.Sprintf("%.2fx", float64(large)/float64(small)), "")
	}
	var loads [2]time.Duration
	for side, rows := range sizes {
		start := time.Now()
		if err := loadIndexed(dir(1, side), rows); err != nil {
			return err
		}
		loads[side] = time.Since(start)
	}
	show("load with an index", loads[0], loads[1])
	var sides [2]result
	for turn := range 2 * b.rounds {
		side := (turn + turn/2) % 2
		err := b.round(ctx, 0, 1, &sides[side], func(context.Context, int) error {
			n := rand.N(sizes[side])
			rows, err := os.ReadDir(dir(1+n%cluster.Nodes(), side) + "/.dc/index/id/" + indexedID(n))
			if err == nil && (len(rows) != 1 || rows[0].Name() != fmt.Sprintf("%07d", n)) {
				err = fmt.Errorf("the look-up of row %d found %v", n, rows)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	for _, p := range []float64{0.5, 0.99} {
		show(fmt.Sprintf("look-up, p%.0f", 100*p), middle(sides[0].each[0], p), middle(sides[1].each[0], p))
	}
	drop := func(side int) error { return os.WriteFile(dir(1, side)+"/.dc/ctl", []byte("drop"), 0) }
	return errors.Join(drop(0), drop(1))
}

func loadIndexed(table string, rows int) error {
	err := errors.Join(os.Mkdir(table, 0o755), os.WriteFile(table+"/.dc/ctl", []byte("index id json:.id"), 0))
	if err != nil {
		return err
	}
	f, err := os.OpenFile(table+"/.dc/load", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	w := bufio.NewWriterSize(f, 1<<20)
	for n := range rows {
		fmt.Fprintf(w, "%07d\t%s\n", n, indexedRow(n))
	}
	return errors.Join(w.Flush(), f.Close())
}
