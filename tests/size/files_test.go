package size

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc/retry"
)

const (
	largeBytes   = 32 << 20
	treeFiles    = 5000
	sampledFiles = 10 // of each tree
	writePause   = 100 * time.Millisecond
)

// A dataset is what the cluster holds before the faults: large files, and trees of small ones. One tree is written, and
// the others are clones of it, which have their own names, inodes, extents and inline data but share its blocks.
type dataset struct{ trees, large int }

// content returns bytes that depend only on the name, and do not compress.
func content(name string, size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(name))).Read(b) // it cannot fail
	return b
}

func largeFile(i int) (name string, data []byte) {
	name = fmt.Sprint("large/", i)
	return name, content(name, largeBytes)
}

// smallFile describes a file of each tree. Every tenth is too large to live in its inode.
func smallFile(i int) (name string, data []byte) {
	name = fmt.Sprintf("file%05d", i)
	if i%10 == 0 {
		return name, content(name, 70<<10)
	}
	return name, content(name, 1+i%200)
}

func writeSynced(path string, data []byte) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

func verifyFile(path string, want []byte) error {
	got, err := os.ReadFile(path)
	if err == nil && !bytes.Equal(got, want) {
		err = fmt.Errorf("%s has %d bytes that differ from the %d written", path, len(got), len(want))
	}
	return err
}

// each calls do with the numbers below n, a few at once, until one fails.
func (c *cluster) each(n int, do func(i int) error) {
	c.t.Helper()
	g, ctx := errgroup.WithContext(c.ctx)
	g.SetLimit(4)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		g.Go(func() error { return do(i) })
	}
	c.must(errors.Join(g.Wait(), c.ctx.Err()))
}

func (d dataset) writeLarge(c *cluster, node int) {
	c.must(os.Mkdir(c.file(node, "large"), 0o755))
	c.each(d.large, func(i int) error {
		name, data := largeFile(i)
		return writeSynced(c.file(node, name), data)
	})
}

func (d dataset) verifyLarge(c *cluster, node int) {
	c.each(d.large, func(i int) error {
		name, data := largeFile(i)
		return verifyFile(c.file(node, name), data)
	})
}

func (d dataset) makeTrees(c *cluster, node int) {
	c.must(os.MkdirAll(c.file(node, "trees/0"), 0o755))
	c.each(treeFiles, func(i int) error {
		name, data := smallFile(i)
		return writeSynced(c.file(node, "trees/0/"+name), data)
	})
	c.each(d.trees-1, func(i int) error {
		return os.WriteFile(c.file(node, "trees/.dc/ctl"), fmt.Appendln(nil, "clone 0", i+1), 0)
	})
}

// verifyTrees checks every name, and the content of all files of the written tree and some of each clone.
func (d dataset) verifyTrees(c *cluster, node int) {
	names := make([]string, treeFiles)
	for i := range names {
		names[i], _ = smallFile(i)
	}
	c.each(d.trees, func(tree int) error {
		dir := c.file(node, fmt.Sprint("trees/", tree))
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		if !slices.EqualFunc(entries, names, func(e os.DirEntry, name string) bool { return e.Name() == name }) {
			return fmt.Errorf("%s has %d names that differ from the %d made", dir, len(entries), treeFiles)
		}
		sample := rand.Perm(treeFiles)
		if tree > 0 {
			sample = sample[:sampledFiles]
		}
		for _, i := range sample {
			name, data := smallFile(i)
			if err := verifyFile(dir+"/"+name, data); err != nil {
				return err
			}
		}
		return nil
	})
}

// A writer makes and syncs one file after the other through a node's mount. Its results may be read after stop.
type writer struct {
	node int
	stop func()

	acknowledged []int
	failed       int
	longest      time.Duration
}

func startWriter(c *cluster, node int) *writer {
	c.must(os.MkdirAll(c.file(node, "written"), 0o755))
	ctx, cancel := context.WithCancel(c.ctx)
	var running sync.WaitGroup
	w := &writer{node: node, stop: func() { cancel(); running.Wait() }}
	c.t.Cleanup(w.stop)
	running.Go(func() {
		for i := 0; retry.Sleep(ctx, writePause); i++ {
			name, data := w.file(i)
			began := time.Now()
			if err := writeSynced(c.file(node, name), data); err != nil {
				c.t.Log(time.Now().Format(time.TimeOnly), err)
				w.failed++
			} else {
				w.acknowledged = append(w.acknowledged, i)
			}
			w.longest = max(w.longest, time.Since(began))
		}
	})
	return w
}

// file takes turns among data in the inode, in an inline extent and in a block.
func (w *writer) file(i int) (name string, data []byte) {
	name = fmt.Sprintf("written/n%d-%d", w.node, i)
	return name, content(name, []int{100, 4 << 10, 12 << 10, 100 << 10}[i%4])
}

func (w *writer) verify(c *cluster, node int) {
	if len(w.acknowledged) <= w.failed {
		c.t.Errorf("most writes through n%d have failed", w.node)
	}
	c.each(len(w.acknowledged), func(i int) error {
		name, data := w.file(w.acknowledged[i])
		return verifyFile(c.file(node, name), data)
	})
}
