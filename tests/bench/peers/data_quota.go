package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"time"
)

// A treeLoad creates files in a directory.
type treeLoad struct {
	name, writeback  string
	files, sizeBytes int
}

// dataQuotas measures writes to /dc/data in turns under a quota and without one.
func dataQuotas(ctx context.Context, b *bench) error {
	data := b.stores[0].(*missing).cluster.Mount(1) + "/data"
	fmt.Printf(format, "", "quota", "plain", "ratio", "")
	for i, l := range []treeLoad{
		{"create 4 KiB", "off", 50, 4 << 10},
		{"create 4 KiB, write-back", "on", 500, 4 << 10},
		{"write 64 MiB", "off", 1, 64 << 20},
	} {
		if !b.selected(l.name) {
			continue
		}
		rates := map[bool][]float64{}
		for turn := range 2 * b.rounds {
			quota := (turn+turn/2)%2 == 1
			took, err := l.run(fmt.Sprint(data, "/quota-", i, "-", turn), quota)
			if err := errors.Join(err, ctx.Err()); err != nil {
				return err
			}
			rates[quota] = append(rates[quota], float64(l.files)/took.Seconds())
		}
		with, plain := middle(rates[true], 0.5), middle(rates[false], 0.5)
		fmt.Printf("%-34s %12.1f/s %12.1f/s %7.2fx\n", l.name, with, plain, with/plain)
	}
	return nil
}

// run syncs the last file, which with write-back commits them all.
func (l treeLoad) run(dir string, quota bool) (took time.Duration, err error) {
	content, settings := make([]byte, l.sizeBytes), "writeback "+l.writeback
	if _, _ = rand.Read(content); quota {
		settings += "\nquota bytes 10G\nquota files 1000000"
	}
	if err = os.Mkdir(dir, 0o755); err == nil {
		_, err = timeCommand(dir, settings)
	}
	start := time.Now()
	for i := 0; i < l.files && err == nil; i++ {
		err = put(fmt.Sprint(dir, "/", i), content, i == l.files-1)
	}
	return time.Since(start), errors.Join(err, os.Remove(dir+"/0"))
}
