package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/bench/internal/ordinary"
)

const (
	pageBytes    = 4096
	rowCallers   = 128
	manyCreators = 16
)

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it never fails
	return b
}

// writeLarge writes a file in pieces of 1 MiB, and syncs it.
func writeLarge(name string, mebibytes int) (time.Duration, error) {
	piece, start := randomBytes(1<<20), time.Now()
	f, err := os.Create(name)
	if err != nil {
		return 0, err
	}
	for i := 0; i < mebibytes && err == nil; i++ {
		_, err = f.Write(piece)
	}
	err = errors.Join(err, f.Sync(), f.Close())
	return time.Since(start), err
}

// rateAndTailOf returns a round in which callers repeat op on store s.
func (b *bench) rateAndTailOf(ctx context.Context, s, callers int, op func(caller int) error) func() ([]float64, error) {
	return func() ([]float64, error) {
		var r result
		err := b.round(ctx, s, callers, &r, func(_ context.Context, n int) error { return op(n) })
		cpu := r.work[s].each(r.ops[s])[0]
		return []float64{r.rate(s), middle(r.each[s], 0.99).Seconds() * 1e3, cpu}, err
	}
}

func overwritePages(ctx context.Context, v build, c *comparison) error {
	name, page := v.cluster().Mount(1)+"/data/overwritten", randomBytes(pageBytes)
	if _, err := writeLarge(name, largeMiB); err != nil {
		return err
	}
	fd, err := unix.Open(name, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	c.atEnd(func() error { return errors.Join(unix.Close(fd), os.Remove(name)) })
	c.add(v.name, v.rateAndTailOf(ctx, 0, 1, func(int) error {
		_, err := unix.Pwrite(fd, page, mathrand.Int64N(largeMiB<<20/pageBytes)*pageBytes)
		return errors.Join(err, unix.Fdatasync(fd))
	}))
	return nil
}

func overwriteEtcdKey(ctx context.Context, b *bench, c *comparison) error {
	return putInEtcd(ctx, b, c, 1, func() string { return path(0) })
}

// connectToEtcd gives each caller a connection to etcd's leader, which op uses once, and returns op on those.
func (b *bench) connectToEtcd(
	ctx context.Context, c *comparison, callers int, op func(caller, int) error,
) (func(caller int) error, error) {
	clients := make([]caller, callers)
	for n := range clients {
		var err error
		if clients[n], err = b.stores[1].dial(ctx, false); err != nil {
			return nil, err
		}
		c.atEnd(func() error { clients[n].close(); return nil })
		if err := op(clients[n], n); err != nil { // it connects
			return nil, err
		}
	}
	return func(n int) error { return op(clients[n], n) }, nil
}

func putInEtcd(ctx context.Context, b *bench, c *comparison, callers int, key func() string) error {
	put, err := b.connectToEtcd(ctx, c, callers, func(etcd caller, _ int) error { return putKey(etcd, ctx, key()) })
	if err == nil {
		c.add("etcd", b.rateAndTailOf(ctx, 1, callers, put))
	}
	return err
}

var lastName atomic.Int64

func newName() string { return fmt.Sprint("new", lastName.Add(1)) }

// createRows spreads its callers over the three mounts.
func createRows(ctx context.Context, v build, c *comparison) error {
	c.add(v.name, v.rateAndTailOf(ctx, 0, rowCallers, func(n int) error {
		return putFile(v.cluster().Mount(1+n%3) + "/kv/created/" + newName())
	}))
	return os.Mkdir(v.cluster().Mount(1)+"/kv/created", 0o755)
}

func createEtcdKeys(ctx context.Context, b *bench, c *comparison) error {
	return putInEtcd(ctx, b, c, rowCallers, newName)
}

// oneAndManyOf returns a round in which one caller repeats op, and then many do.
func (b *bench) oneAndManyOf(op func(int64) error) func() ([]float64, error) {
	return func() ([]float64, error) {
		_, one, err := b.repeat(1, op)
		if err != nil {
			return nil, err
		}
		_, many, err := b.repeat(manyCreators, op)
		return []float64{one, many, many / one}, err
	}
}

func createFiles(_ context.Context, v build, c *comparison) error {
	dir, page := v.cluster().Mount(1)+"/data/created/", randomBytes(pageBytes)
	round := v.oneAndManyOf(func(int64) error { return os.WriteFile(dir+newName(), page, 0o644) })
	c.add(v.name, func() (figures []float64, _ error) {
		err := ordinary.Run(func() (err error) {
			figures, err = round()
			return err
		})
		return figures, err
	})
	return ordinary.Mkdir(dir)
}

func createObjects(ctx context.Context, v build, c *comparison) error {
	c.atEnd(func() error { return v.shell(context.WithoutCancel(ctx), "dcctl s3 stop") })
	buckets, err := v.startS3(ctx, v.cluster().Mount(1))
	content := randomBytes(smallObjectBytes)
	c.add(v.name, v.oneAndManyOf(func(int64) error { return buckets["n1"].do(ctx, "PUT", "/d/"+newName(), content) }))
	return err
}

// streamTo removes its files only at the end, since a removal makes work in the background.
func streamTo(c *comparison, name, dir string) error {
	c.atEnd(func() error { return os.RemoveAll(dir) })
	c.add(name, func() ([]float64, error) {
		took, err := writeLarge(filepath.Join(dir, newName()), largeMiB)
		return []float64{largeMiB / took.Seconds()}, err
	})
	return os.Mkdir(dir, 0o755)
}

func streamToMount(_ context.Context, v build, c *comparison) error {
	return streamTo(c, v.name, v.cluster().Mount(1)+"/data/streams")
}

func streamToDisk(_ context.Context, b *bench, c *comparison) error {
	return streamTo(c, "local disk", b.tmp+"/streams")
}

func pgbenchOn(ctx context.Context, b *bench, c *comparison, at site) error {
	if err := os.Mkdir(at.dir, 0o755); err != nil {
		return err
	}
	db, err := pgbenchLoad{clients: 4, buffers: "128MB"}.start(ctx, b, at)
	if db.stop != nil {
		c.atEnd(db.stop)
	}
	c.add(at.name, func() ([]float64, error) {
		rate, err := db.round()
		return []float64{rate}, err
	})
	return err
}

func pgbenchOnVolumes(ctx context.Context, v build, c *comparison) error {
	data := v.cluster().Mount(1) + "/data"
	err := pgbenchOn(ctx, v.bench, c, site{name: v.name + ", directory", dir: data + "/pg-directory", node: "n1"})
	if err != nil {
		return err
	}
	return pgbenchOn(ctx, v.bench, c, site{name: v.name + ", disk", dir: data + "/pg-disk", node: "n1", disk: true})
}

func pgbenchOnGluster(ctx context.Context, b *bench, c *comparison) error {
	mount, stop, err := servePeer(ctx, b.tmp+"/gluster-speed", "gluster_fs")
	c.atEnd(func() error { stop(); return nil })
	if err != nil {
		return fmt.Errorf("GlusterFS: %w", err)
	}
	return pgbenchOn(ctx, b, c, site{name: "GlusterFS", dir: mount + "/1/pg"})
}
