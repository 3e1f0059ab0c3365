package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// diskOption makes a volume of postgresService a disk.
const diskOption = "disk: 20G"

const diskService = `{name: disk, type: service, constraints: [node == n1], command: [sleep, infinity],
  volumes: {/v: {source: /dc/data/disk, ` + diskOption + `}}}`

var diskLoads = []load{
	{"small1", func(t *attempt) error { return t.small(1) }},
	{"large", (*attempt).large},
	{"random", (*attempt).random},
	{"tar", func(t *attempt) error {
		return t.sh("untar of Go's src/crypto, syncfs", `tar xf $T/crypto.tar; sync -f .`)
	}},
}

// disks: a volume that is a disk, and a directory of /dc/data, beside the local disk.
func disks(ctx context.Context, b *bench) (err error) {
	if os.Geteuid() != 0 {
		fmt.Println("disks: left out, for want of root")
		return nil
	}
	mount := b.stores[0].(*missing).cluster.Mount(1)
	volume, directory, local := "", mount+"/data/directory", filepath.Join(b.tmp, "local")
	err = errors.Join(os.Chmod(b.tmp, 0o755), os.Mkdir(directory, 0o755), os.Mkdir(local, 0o755),
		os.WriteFile(mount+"/jobs/new", []byte(diskService), 0), (&attempt{ctx: ctx, tmp: b.tmp}).sh("", crypto))
	if err != nil {
		return err
	}
	err = untilReady(ctx, func() error {
		pid, _ := os.ReadFile(mount + "/jobs/disk/tasks/0/pid")
		volume = "/proc/" + strings.TrimSpace(string(pid)) + "/root/v"
		return os.Chdir(volume) // a path through /proc would cost more than the calls that are measured
	})
	if err != nil {
		return err
	}
	// The relative path has as many names as that of the local disk.
	volume = strings.TrimPrefix(local, "/")
	err = os.MkdirAll(volume, 0o755)
	all := []filesystem{
		{"volume", volume, volume, false}, {"directory", directory, directory, false}, {"local", local, local, false},
	}
	fmt.Printf("%-44s %10s %10s %10s | the speed of each over local\n", "", all[0].name, all[1].name, all[2].name)
	for _, l := range diskLoads {
		if err == nil && b.selected(l.name) {
			err = b.compareFiles(ctx, l, all)
		}
	}
	if err = errors.Join(err, os.Chdir("/"), os.WriteFile(mount+"/jobs/disk/ctl", []byte("kill\n"), 0)); err != nil {
		return err
	}
	if b.selected("failover") {
		return b.diskFailover(ctx)
	}
	return nil
}

// random: reads of 4 KiB in a large file, from the moment that the kernel has dropped its pages.
func (t *attempt) random() error {
	content := make([]byte, largeMiB<<20)
	_, _ = rand.Read(content)
	if err := put(t.here+"/f", content, true); err != nil {
		return err
	}
	defer os.Remove(t.here + "/f")
	f, err := os.Open(t.here + "/f")
	if err != nil {
		return err
	}
	defer f.Close()
	err = errors.Join(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED),
		unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM))
	pages := mathrand.Perm(len(content) / 4096)[:8192]
	for _, line := range []string{"random reads, not cached, /s", "the same reads again, /s"} {
		start := time.Now()
		for _, page := range pages {
			if err == nil {
				_, err = f.ReadAt(content[:4096], int64(page)*4096)
			}
		}
		t.note(line, float64(len(pages))/time.Since(start).Seconds())
	}
	return err
}

// diskFailover measures from the death of PostgreSQL's node, under pgbench, until it takes a write on another.
func (b *bench) diskFailover(ctx context.Context) (err error) {
	cluster := b.stores[0].(*missing).cluster
	at := site{dir: cluster.Mount(1) + "/data/failover", node: notFirstNode, disk: true}
	if err := os.Mkdir(at.dir, 0o755); err != nil {
		return err
	}
	db, err := pgbenchLoad{clients: 4, buffers: "128MB"}.start(ctx, b, at)
	if db.stop != nil {
		defer func() { err = errors.Join(err, db.stop()) }()
	}
	unix.Sync() // initdb has not
	client := func(command string) error {
		cmd := asPostgres(fmt.Sprintf(`read at rest < %s/svc/failover && `+
			`PGHOST=127.0.0.1 PGPORT=${at##*:} PGCONNECT_TIMEOUT=2 %s`, cluster.Mount(1), command))
		cmd.Stderr = nil
		return cmd.Run()
	}
	for round := 0; round < b.kills && err == nil; round++ {
		var node int
		name, _ := os.ReadFile(cluster.Mount(1) + "/jobs/failover/tasks/0/node")
		if _, err := fmt.Sscanf(string(name), "n%d", &node); err != nil {
			return err
		}
		go client("pgbench -n -c 4 -T 10") // it ends with the server
		if err := errors.Join(sleep(ctx, 3*time.Second), cluster.Kill(ctx, node)); err != nil {
			return err
		}
		start := time.Now()
		err = untilReady(ctx, func() error { return client(`psql -Xc 'update pgbench_branches set bbalance = bid'`) })
		if err == nil {
			fmt.Printf("PostgreSQL takes a write %.1f s after its node's death\n", time.Since(start).Seconds())
		}
		err = errors.Join(err, cluster.Start(ctx, node))
	}
	return err
}
