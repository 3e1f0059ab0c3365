package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/dc"
	"missingos/srv/dc/units"
	"missingos/srv/node"
	"missingos/srv/restore"
)

const restoreUsage = `usage: dcd restore --from DEST [flags]

Creates a new cluster of one node with the content of a backup. Start it with "dcd run", and add machines with
"dcd join". Jobs are stopped, locks are free and nobody is logged in. Nothing is overwritten, and an interrupted
restore can be run again.

flags:
  --from DEST            the directory or s3://BUCKET/PREFIX that "dcctl backup create" wrote to
  --backup ID            a backup of "dcctl backup ls" (default: the newest)
  --identity FILE        the age identity that decrypts the backup (default: $DC_BACKUP_IDENTITY)
  --dir DIRECTORY        the node's data directory, which must be empty or new (default /var/lib/dc)
  --listen HOST:PORT     the address to listen at
  --advertise HOST:PORT  the address that other nodes dial
  --name NAME            the node's name (default: the host name)
  --mount PATH           where to mount the tree
  --reserve SIZE         disk space that the node will keep free, as for "dcd run" (default: 5% of the drive)
  --no-space-check       begin although the files would not fit uncompressed; it still stops at the reserve
  --defer-blocks         restore all but the content of files, for a backup that is larger than this machine; then add
                         nodes, and run "dcctl backup restore-blocks DEST"
  --salvage              do without what is damaged or missing in the backup, and name what is lost

example:
  dcd restore --from /mnt/backups/dc --dir /var/lib/dc --listen 10.0.0.1:7770 && dcd run --dir /var/lib/dc

exit status: 0 done, 1 failed, 2 wrong usage
`

// Progress replaces one line on a terminal, and adds a line elsewhere.
const (
	terminalProgressEvery = time.Second
	logProgressEvery      = 30 * time.Second
)

func restoreNode(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	f := newFlags("restore", stderr)
	f.Usage = func() { fmt.Fprint(stderr, restoreUsage) }
	f.StringVar(&f.name, "name", "", "the node's name; default: this machine's")
	from := f.String("from", "", "where the backups are")
	which := f.String("backup", "", "which backup; default: the newest")
	identity := f.String("identity", os.Getenv("DC_BACKUP_IDENTITY"), "the age identity that decrypts the backup")
	reserve := f.String("reserve", "", "bytes of the disk to leave free; default: 5% of it")
	noSpaceCheck := f.Bool("no-space-check", false, "begin although the files would not fit uncompressed")
	deferBlocks := f.Bool("defer-blocks", false, "leave the content of files for dcctl backup restore-blocks")
	salvage := f.Bool("salvage", false, "do without what is damaged or missing in the backup")
	if err := f.parse(args); err != nil {
		return err
	}
	if *from == "" {
		return usageError{errors.New(`--from is missing; give the destination of "dcctl backup create"`)}
	}
	reserveBytes, err := parseSize("--reserve", *reserve)
	if err != nil {
		return usageError{err}
	}
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(backup.GCPercent)
	}
	dir, err := f.setup().BeginRestore()
	if err != nil {
		return err
	}
	defer func() {
		if err != nil && ctx.Err() != nil {
			err = errors.New("the restore was interrupted and has left nothing behind; run it again")
		}
		err = errors.Join(err, dir.Close())
	}()
	clear := clearLine(stderr)
	warn := func(message string) { fmt.Fprintf(stderr, "%swarning: %s\n", clear, message) }
	b, err := openBackup(ctx, *from, *identity, backup.Choice{Name: *which, Salvage: *salvage, Warn: warn})
	if err != nil {
		return err
	}
	if reserveBytes, err = checkSpace(dir, b, reserveBytes, !*noSpaceCheck && !*deferBlocks); err != nil {
		return err
	}
	run, bytes := restore.Run, b.Bytes()
	if *deferBlocks {
		run, bytes = restore.RunRows, bytes-b.BlockBytes
	}
	fmt.Fprintf(stderr, "restoring backup %s of cluster %s, made at %s: %s\n",
		b.ID, b.Cluster, b.Time.UTC().Format(time.RFC3339), sizeText(uint64(bytes)))
	var done atomic.Int64
	stop := showProgress(stderr, &done, bytes)
	var result restore.Result
	if *salvage {
		result, err = restore.Salvage(ctx, b, dir, restore.Options{
			ReserveBytes: reserveBytes, DeferBlocks: *deferBlocks, Done: &done,
			Report: func(subject, problem string) { fmt.Fprintf(stderr, "%slost: %q %s\n", clear, subject, problem) },
		})
	} else {
		result, err = run(ctx, b, dir, reserveBytes, &done)
	}
	if stop(); errors.Is(err, dc.NoSpace) {
		return fmt.Errorf("%w; use a larger disk or a smaller --reserve, or --defer-blocks and more nodes", err)
	} else if err != nil {
		return err
	}
	if err := keepLog(stderr, dir, b); err != nil {
		return err
	}
	id, err := dir.Finish(ctx)
	if err != nil {
		return err
	}
	reportRestored(stderr, result)
	if len(result.DamagedGroups) > 0 {
		reportSalvaged(stderr, result, b.Alternative(ctx))
	}
	fmt.Fprintf(stderr, "created cluster %s with node %s (%s) at %s; start it with: dcd run --dir %s\n",
		id.Cluster, id.Node, id.Name, dir.Address(), f.dir)
	if *deferBlocks {
		fmt.Fprintf(stderr, "%s of files are still in the backup; add nodes, and then run: "+
			"dcctl backup restore-blocks %s%s\n", sizeText(uint64(b.BlockBytes)), *from,
			map[bool]string{true: " --salvage"}[*salvage])
	}
	fmt.Fprintln(stdout, id.Node)
	return nil
}

// scheduleJob runs the scheduled backups. It can never work in another cluster.
const scheduleJob = "backup-schedule"

func reportRestored(w io.Writer, result restore.Result) {
	fmt.Fprintf(w, "revisions and fencing tokens continue above %d\n", result.Floor)
	jobs := slices.DeleteFunc(slices.Clone(result.StoppedJobs), func(name string) bool { return name == scheduleJob })
	if len(jobs) > 0 {
		fmt.Fprintf(w, "these jobs are stopped until you run \"dcctl job start NAME\": %s\n", strings.Join(jobs, " "))
		fmt.Fprintln(w, `"dcctl job start --restored" resumes them all, in order, and repeats no finished task`)
	}
	if len(jobs) < len(result.StoppedJobs) {
		fmt.Fprintln(w, `the new cluster makes no backups until you run "dcctl backup schedule DEST" `+
			`with a new destination`)
	}
	if result.MissingBlocks > 0 {
		fmt.Fprintf(w, "the backup lacks %d blocks; \"dcctl data check\" names their files, and "+
			"\"dcctl backup restore --salvage\" restores those with holes\n", result.MissingBlocks)
	}
	if len(result.LostSecrets) > 0 {
		fmt.Fprintf(w, "warning: only a backup made with --encrypt-to has the values of secrets; "+
			"write these to /dc/auth/secrets again: %s\n", strings.Join(result.LostSecrets, " "))
	}
	if result.Enforce {
		fmt.Fprintln(w, `the cluster is in mode enforce and nobody is logged in; `+
			`use "dcctl login", or "dcd reset-admin" if the administrators' keys are lost`)
	}
}

func reportSalvaged(w io.Writer, result restore.Result, alternative string) {
	fmt.Fprintf(w, "rows of %s are damaged in the backup", strings.Join(result.DamagedGroups, ", "))
	if result.Losses == 0 {
		fmt.Fprintln(w, ", but all that they held could be made again or is not restored anyway")
	} else {
		fmt.Fprintf(w, "; keep the lines above that begin with \"lost:\", since nothing else records them; %s\n",
			alternative)
	}
	hasFiles := func(group string) bool { return strings.HasPrefix(group, dc.KindData) }
	if slices.ContainsFunc(result.DamagedGroups, hasFiles) {
		fmt.Fprintln(w, `when the node runs, run "dcctl data check --repair" to correct counts of links and quotas`)
	}
}

func openBackup(ctx context.Context, from, identityFile string, choice backup.Choice) (*backup.Backup, error) {
	identities, err := backup.ReadIdentities(identityFile)
	if err != nil {
		return nil, err
	}
	st, err := store.Open(from, os.Getenv)
	if err != nil {
		return nil, err
	}
	b, err := backup.OpenBackup(ctx, st, identities, choice)
	if err != nil {
		return nil, err
	}
	return b, restore.Check(b, node.Version, time.Now())
}

// checkSpace fails if the backup's rows, and optionally its uncompressed blocks, do not fit above the node's reserve.
// It returns that reserve, of which reserveBytes is the flag.
func checkSpace(dir *node.Restoring, b *backup.Backup, reserveBytes uint64, withBlocks bool) (uint64, error) {
	free, reserve, err := dir.Space(reserveBytes)
	rows, blocks := restore.DiskBytes(b)
	advice := "use a larger disk or a smaller --reserve"
	if !withBlocks {
		blocks = 0
	}
	switch {
	case err != nil || rows+blocks+reserve <= free:
		return reserve, err
	case rows+reserve <= free:
		advice += ", or --no-space-check if the files compress well, or --defer-blocks to spread them over more nodes"
	}
	return 0, dc.Errorf(dc.NoSpace, "restore backup "+b.ID, "",
		"it needs up to %s and the node keeps %s free, but the disk has %s; %s",
		sizeText(rows+blocks), sizeText(reserve), sizeText(free), advice)
}

// clearLine returns what removes the line of progress, which only a terminal has.
func clearLine(w io.Writer) string {
	if f, ok := w.(*os.File); ok {
		if _, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS); err == nil {
			return "\r\x1b[K"
		}
	}
	return ""
}

// showProgress reports on done until stop is called.
func showProgress(w io.Writer, done *atomic.Int64, totalBytes int64) (stop func()) {
	every, form, clear := logProgressEvery, "%s\n", clearLine(w)
	if clear != "" {
		every, form = terminalProgressEvery, "\r%s\x1b[K"
	}
	ended, began := make(chan struct{}), time.Now()
	var showing sync.WaitGroup
	showing.Go(func() {
		for tick := time.Tick(every); ; {
			select {
			case <-ended:
				fmt.Fprint(w, clear)
				return
			case <-tick:
				n := min(done.Load(), totalBytes)
				fmt.Fprintf(w, form, fmt.Sprintf("%d%%, %s of %s, %s/s", 100*n/max(totalBytes, 1), sizeText(uint64(n)),
					sizeText(uint64(totalBytes)), sizeText(uint64(float64(n)/time.Since(began).Seconds()))))
			}
		}
	})
	return func() { close(ended); showing.Wait() }
}

func sizeText(bytes uint64) string {
	n, unit := units.Scale(float64(bytes))
	return fmt.Sprintf("%.1f %s", n, unit)
}
