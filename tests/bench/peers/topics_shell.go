package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// topicsByShell measures what has no like in JetStream: loops of bash, and cat of a log that is in no page cache beside cat of its own segment files.
func topicsByShell(ctx context.Context, b *bench) error {
	const lines, coldMessages = 1000, 1_000_000
	cluster := b.stores[0].(*missing).cluster
	return onChannel(ctx, mountedTopic{dir: filepath.Join(cluster.Mount(1), "topics")}, func(ctx context.Context, c channel) (err error) {
		seconds := func(script string) float64 {
			start := time.Now()
			err = errors.Join(err, exec.CommandContext(ctx, "bash", "-ec", "cd "+c.(mountedTopic).dir+"; "+script).Run())
			return time.Since(start).Seconds()
		}
		fmt.Printf("bash, 100 B: echo >> log %.0f/s, while read < next %.0f/s\n",
			lines/seconds(fmt.Sprintf("for i in {1..%d}; do echo %0100d >> log; done", lines, 0)),
			lines/seconds(fmt.Sprintf("n=0; while ((n++ < %d)) && read -r m; do :; done < groups/g/next", lines)))
		err = errors.Join(err, fill(ctx, c, dc.KiB, coldMessages), sleep(ctx, 5*time.Second))
		segments := func(n int) string { return filepath.Join(cluster.NodeDir(n), "groups/*/shard/*/*.seg") }
		var rates [2][]float64
		for turn := range 2 * b.rounds {
			err = errors.Join(err, evict(segments(1)), evict(segments(2)), evict(segments(3)))
			rates[turn%2] = append(rates[turn%2], coldMessages/dc.KiB/seconds("cat "+[]string{"log", segments(1)}[turn%2]+" > /dev/null"))
		}
		log, disk := middle(rates[0], 0.5), middle(rates[1], 0.5)
		fmt.Printf("cold, 1 KiB: cat log %.0f MiB/s, the disk %.0f MiB/s, %.2fx\n", log, disk, log/disk)
		return err
	})
}

// evict takes files out of the page cache.
func evict(pattern string) error {
	files, err := filepath.Glob(pattern)
	for _, name := range files {
		f, failed := os.Open(name)
		if failed != nil {
			return failed
		}
		err = errors.Join(err, f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
	}
	return err
}
