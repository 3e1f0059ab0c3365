package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	workerName   = "w1"
	notFirstNode = "n2 or n3"
)

// A site is where a database keeps its files.
type site struct {
	name string
	dir  string // as this process sees it
	node string // that runs services for it, if it is /dc/data
	disk bool   // their volumes are disks
}

// A database is a load that is ready on one site.
type database struct {
	round func() (perSecond float64, _ error)
	stop  func() error
}

// A databaseLoad is one line. Its start gets a site with a directory of its own.
type databaseLoad struct {
	name    string
	service bool // only such a load runs on a disk, or on the worker, where nobody is logged in
	start   func(ctx context.Context, b *bench, at site) (database, error)
}

var databaseLoads = []databaseLoad{
	{"pgbench-1", true, pgbenchLoad{clients: 1, buffers: "128MB"}.start},
	{"pgbench-4", true, pgbenchLoad{clients: 4, buffers: "128MB"}.start},
	{"pgbench-select", true, pgbenchLoad{clients: 4, buffers: "8MB", selectOnly: true}.start},
	{"overwrite", false, syncedWrites{}.start},
	{"append", false, syncedWrites{flags: os.O_APPEND}.start},
	{"sqlite-journal", false, sqliteCommits{journalMode: "delete"}.start},
	{"sqlite-wal", false, sqliteCommits{journalMode: "wal"}.start},
}

// databases: commits per second on the disk, in /dc/data of a member and of a worker, and in GlusterFS.
func databases(ctx context.Context, b *bench) (err error) {
	if os.Geteuid() != 0 {
		fmt.Println("databases: left out, for want of root")
		return nil
	}
	disk, wanted := filepath.Join(b.tmp, "databases"), strings.Split(b.sites, ",")
	if err := errors.Join(os.Chmod(b.tmp, 0o755), os.Mkdir(disk, 0o755)); err != nil { // for the user postgres
		return err
	}
	sites, data := []site{{name: "disk", dir: disk}}, b.stores[0].(*missing).cluster.Mount(1)+"/data"
	if slices.Contains(wanted, "member") {
		sites = append(sites, site{name: "member", dir: data, node: "n1"})
	}
	if slices.Contains(wanted, "volume") {
		sites = append(sites, site{name: "volume", dir: data, node: "n1", disk: true})
	}
	if slices.Contains(wanted, "worker") {
		stop, err := b.joinWorker(ctx, workerName)
		if err != nil {
			return fmt.Errorf("worker: %w", err)
		}
		defer stop()
		sites = append(sites, site{name: "worker", dir: data, node: workerName})
	}
	if _, err := exec.LookPath("glusterd"); err == nil && slices.Contains(wanted, "GlusterFS") {
		mount, stop, err := servePeer(ctx, filepath.Join(b.tmp, "gluster-databases"), "gluster_fs")
		defer stop()
		if err != nil {
			return fmt.Errorf("GlusterFS: %w", err)
		}
		sites = append(sites, site{name: "GlusterFS", dir: mount + "/1"})
	}
	fmt.Printf("%-16s %-10s %8s %17s  %s\n", "per second", "", "median", "lowest-highest", "to the disk, by round")
	for _, l := range databaseLoads {
		if b.selected(l.name) {
			if err := b.compareDatabases(ctx, l, sites); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
	}
	return nil
}

// compareDatabases runs a load on all sites in turns. The first is the reference.
func (b *bench) compareDatabases(ctx context.Context, l databaseLoad, sites []site) (err error) {
	sites = slices.DeleteFunc(slices.Clone(sites), func(at site) bool {
		return (at.node == workerName || at.disk) && !l.service
	})
	var all []database
	for _, at := range sites {
		at.dir = filepath.Join(at.dir, l.name+"-"+at.name)
		if err := os.Mkdir(at.dir, 0o755); err != nil {
			return err
		}
		db, failure := l.start(ctx, b, at)
		if db.stop != nil {
			defer func() { err = errors.Join(err, db.stop()) }()
		}
		if failure != nil {
			return fmt.Errorf("%s: %w", at.name, failure)
		}
		all = append(all, db)
	}
	rates, ratios := make([][]float64, len(all)), make([][]float64, len(all))
	for round := range b.rounds {
		for i, db := range all {
			unix.Sync()
			rate, err := db.round()
			if err := errors.Join(err, ctx.Err()); err != nil {
				return fmt.Errorf("%s: %w", sites[i].name, err)
			}
			rates[i] = append(rates[i], rate)
			ratios[i] = append(ratios[i], rate/rates[0][round])
		}
	}
	for i, at := range sites {
		fmt.Printf("%-16s %-10s %8.0f %8.0f-%-8.0f  %.3f (%.3f-%.3f)\n", l.name, at.name,
			middle(rates[i], 0.5), slices.Min(rates[i]), slices.Max(rates[i]),
			middle(ratios[i], 0.5), slices.Min(ratios[i]), slices.Max(ratios[i]))
	}
	return nil
}

// joinWorker adds a worker to the cluster, and returns once it is mounted.
func (b *bench) joinWorker(ctx context.Context, name string) (stop func(), err error) {
	dir := filepath.Join(b.tmp, name)
	err = b.shell(ctx, `mkdir -p "$1/dc"
		dcd join --dir "$1/node" --name "$2" --mount "$1/dc" --listen 127.0.0.1:0 \
			--token "$(dcctl node token --role worker)"`, dir, name)
	if err != nil {
		return nil, err
	}
	run := exec.Command(b.bin+"/dcd", "run", "--dir", dir+"/node", "--mount", dir+"/dc")
	if err := run.Start(); err != nil {
		return nil, err
	}
	stop = func() {
		_ = run.Process.Signal(syscall.SIGTERM)
		_ = run.Wait()
		_ = unix.Unmount(dir+"/dc", unix.MNT_DETACH)
	}
	if err := untilReady(ctx, func() error { _, err := os.Stat(dir + "/dc/.dc"); return err }); err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}

// untilReady repeats check until it succeeds, for half a minute at most.
func untilReady(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		if err := check(); err == nil || sleep(ctx, 100*time.Millisecond) != nil {
			return err
		}
	}
}

// timedRound returns a round that repeats step, which commits count times.
func (b *bench) timedRound(count int, step func() error) func() (float64, error) {
	return func() (float64, error) {
		done, start := 0, time.Now()
		for ; time.Since(start) < b.time; done += count {
			if err := step(); err != nil {
				return 0, err
			}
		}
		return float64(done) / time.Since(start).Seconds(), nil
	}
}

// syncedWrites writes 4 KiB to a random page of a file, or with O_APPEND to its end, and calls fdatasync.
type syncedWrites struct{ flags int }

func (l syncedWrites) start(_ context.Context, b *bench, at site) (database, error) {
	f, err := os.OpenFile(at.dir+"/f", os.O_CREATE|os.O_RDWR|l.flags, 0o644)
	if err != nil {
		return database{}, err
	}
	pages, page := b.scale*1024, make([]byte, pageBytes)
	for i := 0; i < pages && err == nil; i++ { // by page, or the disk's cache would have larger units to write back
		_, _ = rand.Read(page)
		_, err = f.Write(page)
	}
	return database{stop: f.Close, round: b.timedRound(1, func() error {
		_, err := unix.Pwrite(int(f.Fd()), page, int64(mathrand.N(pages))*pageBytes)
		return errors.Join(err, unix.Fdatasync(int(f.Fd())))
	})}, errors.Join(err, f.Sync())
}

// sqliteCommits has one sqlite3 insert a row in each transaction.
type sqliteCommits struct{ journalMode string }

func (l sqliteCommits) start(ctx context.Context, b *bench, at site) (database, error) {
	const batch = 20 // transactions for each answer that is awaited
	cmd := exec.CommandContext(ctx, "sqlite3", "-bail", at.dir+"/db")
	cmd.Stderr = os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return database{}, err
	}
	answers := bufio.NewReader(out)
	ask := func(statements, want string) error {
		if _, err := io.WriteString(in, statements+"\n"); err != nil {
			return err
		}
		if got, err := answers.ReadString('\n'); got != want+"\n" {
			return errors.Join(err, fmt.Errorf("sqlite3 answered %q instead of %q", got, want))
		}
		return nil
	}
	inserts := strings.Repeat("insert into t values(random());", batch) + "select 'done';"
	return database{
		round: b.timedRound(batch, func() error { return ask(inserts, "done") }),
		stop:  func() error { return errors.Join(in.Close(), cmd.Wait()) },
	}, ask("pragma synchronous=full; create table t(a); pragma journal_mode="+l.journalMode+";", l.journalMode)
}
