package model

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
	"missingos/tests/internal/daemons"
)

const datasetBytes = 5 << 20

// A dataset is a file with two copies, so that one node reads each block through its cache. One client reads it on all
// nodes, overwrites parts of it, and damages the caches. After a failed write it goes on with a new file.
type dataset struct {
	name  string
	files int
	model []byte // nil if a new file is due
	hit   bool   // some cache has had a hit
}

func startDatasets(w *world) workload {
	d := &dataset{}
	w.prepare("data/datasets", "replicas 2")
	w.spawn("datasets", 100*time.Millisecond, d.step)
	return workload{check: func() { w.t.Logf("datasets: %d files; a cache had hits: %t", d.files, d.hit) }}
}

func (d *dataset) step(c *client) error {
	node, off := c.node(), c.random.IntN(datasetBytes)
	end := min(off+1+c.random.IntN(1<<20>>c.random.IntN(8)), datasetBytes)
	switch choice := c.random.IntN(40); {
	case d.model == nil:
		d.files++
		d.name, d.model = fmt.Sprint("/data/datasets/", d.files), make([]byte, datasetBytes)
		return d.write(c, c.healthyNode(), 0, datasetBytes)
	case choice == 0:
		return d.write(c, node, off, end)
	case choice == 1:
		damageCache(c, node)
	}
	c.note(c.subject, "n%d reads [%d, %d) of %s", node, off, end, d.name)
	err := withFile(c.mount(node)+d.name, pick(c.random, 0, unix.O_DIRECT), func(f *os.File) error {
		got := make([]byte, end-off)
		_, err := f.ReadAt(got, int64(off))
		if err == nil && !bytes.Equal(got, d.model[off:end]) {
			return errors.New("the bytes differ from those written")
		}
		return err
	})
	if err == nil && !d.hit {
		var status file.CacheStatus
		text, _ := readFile(c.mount(node) + "/data/.dc/cache.json")
		d.hit = json.Unmarshal([]byte(text), &status) == nil && status.HitBytes > 0
	}
	return err
}

func (d *dataset) write(c *client, node, off, end int) error {
	c.note(c.subject, "n%d writes [%d, %d) of %s", node, off, end, d.name)
	_, _ = rand.NewChaCha8([32]byte{byte(c.random.Int()), byte(c.random.Int())}).Read(d.model[off:end])
	err := withFile(c.mount(node)+d.name, os.O_WRONLY|os.O_CREATE, func(f *os.File) error {
		if _, err := f.WriteAt(d.model[off:end], int64(off)); err != nil {
			return err
		}
		return f.Sync()
	})
	if err != nil {
		d.model = nil
	}
	return err
}

// damageCache overwrites a few bytes in one file of a node's cache, if that is still there.
func damageCache(c *client, node int) {
	names, _ := filepath.Glob(filepath.Join(daemons.StateDir(c.dir, node), "cache/*/*"))
	if len(names) == 0 {
		return
	}
	name, off := pick(c.random, names...), c.random.Int64N(4<<20>>c.random.IntN(16))
	c.note(c.subject, "%s is damaged at %d", name, off)
	_ = withFile(name, os.O_WRONLY, func(f *os.File) error {
		_, err := f.WriteAt([]byte("damage"), off)
		return err
	})
}
