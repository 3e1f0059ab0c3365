package linear

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/node"
	"missingos/tests/cluster"
)

// disks are those of a cluster in this process.
type disks struct {
	t       *testing.T
	mount   string // of the first node that is full
	mounted bool
	dirs    []string
	full    bool         // the disk of the node that starts next
	refused atomic.Int64 // requests of producers, for lack of room
}

func (d *disks) configure(cfg *node.Config) {
	if len(d.dirs) < 3 {
		d.dirs = append(d.dirs, cfg.Dir)
	}
	cfg.CompareEvery = 5 * time.Second // for damage that no reader meets
	if !d.full {
		return
	}
	var st unix.Statfs_t
	if err := unix.Statfs(cfg.Dir, &st); err != nil {
		d.t.Fatal(err)
	}
	cfg.ReserveBytes = st.Bavail * uint64(st.Bsize) * 3 / 2 // reached, but not used up
	if !d.mounted {
		cfg.NoMount, cfg.Mount, d.mounted = false, d.mount, true
	}
}

// A countedDoor tells disks of refusals.
type countedDoor struct {
	door
	disks *disks
}

func (c countedDoor) publish(ctx context.Context, items []Item) error {
	err := c.door.publish(ctx, items)
	if errors.Is(err, dc.NoSpace) {
		c.disks.refused.Add(1)
	}
	return err
}

// fill has most disks at their reserve until the producers have met that, and a writer to another topic on a mount,
// and readers have gone on.
func (d *disks) fill(restart func(), other string, drained func() bool) {
	d.t.Helper()
	d.full, d.mounted = true, false
	restart()
	before := d.refused.Load()
	await(d.t, "producers to be refused", func() bool { return d.refused.Load() > before+queueProducers })
	log, line := filepath.Join(d.mount, "topics", other, "log"), ""
	await(d.t, "ENOSPC", func() bool {
		line = fmt.Sprintln(time.Now().UnixNano())
		return errors.Is(os.WriteFile(log, []byte(line), 0), unix.ENOSPC)
	})
	await(d.t, "readers to go on", drained)
	if text, err := os.ReadFile(log); err != nil || strings.Contains(string(text), line) {
		d.t.Errorf("%q was refused, and the log is %q, %v", line, text, err)
	}
	d.full = false
	restart()
}

// rot flips a bit of a message in each segment that node i has of a group, and calls read until those files are gone.
func (d *disks) rot(c *cluster.Cluster, i int, group string, read func()) {
	d.t.Helper()
	id, err := c.Client(i).Group(group)
	if err != nil {
		d.t.Fatal(err)
	}
	segments, _ := filepath.Glob(filepath.Join(d.dirs[i-1], "groups", id.String(), "shard", "db-*", "*.seg"))
	damaged := ""
	for _, path := range segments {
		content, _ := os.ReadFile(path)
		at := bytes.LastIndex(content, bytes.Repeat([]byte(" "), 100))
		if at < 0 {
			continue
		}
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt([]byte{' ' ^ 1}, int64(at))
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			d.t.Fatal(err)
		}
		damaged = path
	}
	if damaged == "" {
		d.t.Fatalf("node %d has no message of %s in %v", i, group, segments)
	}
	await(d.t, "the damaged replica to be replaced", func() bool {
		read()
		_, err := os.Stat(damaged)
		return errors.Is(err, os.ErrNotExist)
	})
}
