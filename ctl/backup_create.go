package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/units"
	"missingos/srv/dcpb"
	"missingos/srv/s3state"
)

const (
	exitMissingBlocks = exitError(3)
	// maxResumptions gives a server about a quarter of an hour to come back.
	maxResumptions = 15
	// mountTimeout bounds the look for the destination in the mount.
	mountTimeout = 10 * time.Second
)

type createOptions struct {
	pruneOptions
	recipients  []string
	path        string // empty for the whole cluster
	rate        int64
	writers     int // 0 if not given
	full        bool
	startOver   bool
	schedule    *cutpb.Schedule   // nil unless this is one of its runs
	credentials map[string]string // of that schedule, for S3

	resumable bool // the destination has been locked, and the backup is not yet made
}

func backupCreateCommand() *Command {
	return &Command{
		Noun: "backup", Verb: "create", Args: "DEST", Short: "back up the cluster, or one directory, while it is in use",
		Long: "Stores the state of all trees at one instant, compressed and checksummed. Only what has changed since " +
			"the last backup in DEST is written, and a run that was interrupted continues when you repeat it. Run it " +
			"as root on any node. Unless it runs on a terminal or with --json, it prints only warnings and errors. " +
			"`dcd restore` makes a new cluster from a backup.\n" + destinationHelp + " It must be new, empty, " +
			"or hold backups of this cluster with the same recipients. It warns when it starts a destination " +
			"on one of the node's own drives, or one whose backups have vanished. If those were on another " +
			"drive, which is then probably not mounted, it fails.\n" + writersHelp + "\n" +
			"With --path it stores one directory of /dc/data, without snapshots and trashes, in a DEST of its own. " +
			"Only `dcctl backup restore` restores that, and `dcctl doctor` does not count it. It keeps the rows " +
			"that it needs in $TMPDIR or /var/tmp.",
		Exits: ", 3 the backup is made, but lacks blocks that could not be read",
		Example: "dcctl backup create /mnt/backups/dc\n" +
			"dcctl backup create /mnt/backups/home --path /dc/data/home\n" +
			"dcctl backup create s3://backups/dc --encrypt-to \"$(age-keygen -y key.txt)\" --rate 50M --keep 14",
		Flags: func(fs *flag.FlagSet) any {
			o := new(createOptions)
			o.addFlags(fs, "afterwards remove all but the newest `N` backups")
			o.addWriterFlags(fs)
			fs.BoolVar(&o.full, "full", false, "store everything again instead of building on earlier backups")
			fs.Func("path", "back up only this `directory` of /dc/data", func(word string) error {
				if word == "" || o.path != "" {
					return errors.New("name one directory")
				}
				o.path = word
				return nil
			})
			return o
		},
		Run: abandonable(runBackupCreate),
	}
}

// addWriterFlags adds the flags that a schedule has too.
func (o *createOptions) addWriterFlags(fs *flag.FlagSet) {
	fs.Func("encrypt-to", "encrypt to this age `recipient` (age1...), or to those in a file; repeatable",
		func(word string) error {
			o.recipients = append(o.recipients, word)
			return nil
		})
	fs.Func("rate", "read at most this many `bytes` a second from the cluster, such as 50M",
		func(word string) (err error) {
			o.rate, err = parseRate(word)
			return err
		})
	fs.Func("writers", "write from at most `N` members, whatever the size; 1 uses one process",
		func(word string) (err error) {
			if o.writers, err = strconv.Atoi(word); err != nil || o.writers < 1 {
				return errors.New("the number of writers must be at least 1")
			}
			return nil
		})
	fs.BoolVar(&o.startOver, "new", false,
		"accept that the backups in DEST are gone, or that it is on this node's drive")
}

// parseRate reads --rate, where 0 is no limit.
func parseRate(word string) (int64, error) {
	rate, err := units.ParseRate(word)
	if rate > 0 && rate < dc.KiB {
		return 0, errors.New("that is less than 1K a second; add a unit, as in 50M")
	}
	return int64(min(rate, 1<<50)), err
}

// A createdBackup is the JSON form of the result.
type createdBackup struct {
	listedBackup
	Seconds float64        `json:"seconds"`
	Pruned  *backup.Pruned `json:"pruned,omitempty"`
	// MissingFiles lack bytes in this backup.
	MissingFiles []cut.File `json:"missing_files,omitempty"`
	// Writers is the number of members that were chosen to write, unless one process wrote everything.
	Writers int64 `json:"writers,omitzero"`
}

func runBackupCreate(ctx context.Context, env *Env, opts any, args []string) error {
	dest, err := env.openDestination(args)
	if err != nil {
		return err
	}
	o := opts.(*createOptions)
	if o.path != "" && o.writers > 1 {
		return usagef("one process writes a backup with --path; leave out --writers")
	} else if o.path != "" {
		if o.path, err = env.backupPath(o.path); err != nil {
			return err
		}
	}
	return o.createIn(ctx, env, dest)
}

func (o *createOptions) createIn(ctx context.Context, env *Env, dest store.Store) error {
	var createErr error // withConn would drop the advice that is wrapped around it
	err := env.withConn(ctx, func(limited context.Context, cc *grpc.ClientConn) error {
		st, err := dcpb.NewAdminClient(cc).Status(limited, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
		if err != nil {
			return err
		}
		// This fails for the wrong user and for an old daemon, before anything is created in the destination.
		if _, err := cut.Last(limited, cc); err != nil {
			return err
		}
		createErr = o.createThroughOutages(ctx, env, cc, st.Cluster, dest)
		return nil
	})
	if err != nil && env.Getenv("DC_TASK") != "" && !inSSHSession() {
		return fmt.Errorf("%w; a backup job must be an administrator's batch or cron job with `host: true` and "+
			"`constraints: [role != worker]`; `dcctl backup schedule` sets one up", err)
	}
	return cmp.Or(err, createErr)
}

// createThroughOutages begins again from the checkpoint when the destination's server has failed for longer than the
// lock lasts. A server that has never answered is more likely a wrong address.
func (o *createOptions) createThroughOutages(
	ctx context.Context, env *Env, cc *grpc.ClientConn, cluster string, dest store.Store,
) error {
	for resumed := 0; ; resumed++ {
		err := o.create(ctx, env, cc, cluster, dest)
		if !store.IsOutage(err) || !o.resumable || resumed == maxResumptions || ctx.Err() != nil {
			return err
		}
		env.warnOfBackup(fmt.Sprintf("%v; the backup continues from its checkpoint", err))
	}
}

func (o *createOptions) create(
	ctx context.Context, env *Env, cc *grpc.ClientConn, cluster string, dest store.Store,
) error {
	started := time.Now()
	place, err := locateDestination(ctx, cc, dest)
	if err == nil && o.schedule != nil {
		err = place.checkRepository(ctx, o.schedule.Repository)
	}
	if err != nil {
		return err
	}
	if env.Getenv("GOGC") == "" {
		defer debug.SetGCPercent(debug.SetGCPercent(backup.GCPercent))
	}
	var progress backup.Progress
	stop := env.showBackupProgress("", "waiting for "+dest.String()+" and the cluster", &progress)
	defer func() { stop() }()
	show := func(doing string, p *backup.Progress) *backup.Progress {
		stop()
		stop = env.showBackupProgress(doing, doing, p)
		return p
	}
	source := &backupSource{env: env, cc: cc, options: o, show: show}
	defer source.close()
	var missing []file.BlockID
	w, err := backup.OpenWriter(ctx, dest, backup.WriterConfig{
		Cluster: cluster, Recipients: o.recipients, Wait: o.wait, Rate: o.rate, Full: o.full, Path: o.path,
		Progress: &progress, Warn: env.warnOfBackup, MayStart: func() error { return source.mayStart(ctx, place) },
		Writers:     o.writers,
		FindWriters: func(ctx context.Context) ([]backup.PackWriter, error) { return source.findWriters(ctx, dest) },
		Missing: func(id file.BlockID) {
			if len(missing) < cut.MaxNamedBlocks {
				missing = append(missing, source.clusterID(id))
			}
		},
	})
	if err != nil {
		return err
	}
	defer w.Close()
	o.resumable = true
	if place.newlyOnOwnDisk() && !o.startOver {
		env.warnOfOwnDisk(dest)
	}
	inside := env.servesItself(ctx, dest)
	m, err := source.storeIn(ctx, w, &progress)
	if stop(); err != nil && ctx.Err() != nil {
		return errors.New("the backup was interrupted; run the same command again to continue it")
	} else if err != nil {
		return err
	}
	o.resumable = false
	result := createdBackup{listedBackup: describeBackup(m, len(o.recipients) > 0), Writers: progress.Writers.Load()}
	result.MissingFiles = env.nameMissingFiles(ctx, source.cut, o.path, missing)
	source.close()
	record := cut.Record{Time: m.Time, Destination: dest.String(), Name: m.ID, Bytes: m.Bytes(), OwnDisk: place.ownDisk}
	if inside {
		env.warnOfOwnEndpoint(dest)
	} else if err := source.record(ctx, record); err != nil {
		env.warnOfBackup(fmt.Sprintf("the backup is complete, but `dcctl doctor` will not know of it: %v", err))
	}
	if o.keep > 0 {
		stop := env.showBackupProgress("", "pruning "+dest.String(), new(backup.Progress))
		pruned, err := w.Prune(ctx, o.keep)
		if stop(); err != nil {
			return fmt.Errorf("backup %s is complete, but older ones were not pruned: %w", m.ID, err)
		}
		result.Pruned = &pruned
	}
	result.Seconds = float64(time.Since(started).Milliseconds()) / 1000
	if err := o.printCreated(env, result); err != nil || m.MissingBlocks == 0 {
		return err
	}
	return exitMissingBlocks
}

// readableBlocks is a cut whose backup goes on without any block that cannot be read.
type readableBlocks struct{ *cut.Cut }

func (r readableBlocks) Blocks(ctx context.Context, fn func(cut.Block) error) error {
	return r.Cut.Blocks(ctx, func(b cut.Block) error {
		b.Optional = true
		return fn(b)
	})
}

// nameMissingFiles warns of each file that lacks blocks in the backup.
func (e *Env) nameMissingFiles(ctx context.Context, c *cut.Cut, top string, missing []file.BlockID) []cut.File {
	if len(missing) == 0 {
		return nil
	}
	files, more, err := c.Files(ctx, missing)
	files = slices.DeleteFunc(files, func(f cut.File) bool { return !backupCovers(top, f.Path) })
	for _, f := range files {
		e.warnOfBackup(fmt.Sprintf("%q lacks %d bytes in this backup", f.Path, f.Bytes))
	}
	const others = "`dcctl data check --read` lists those whose blocks are lost"
	switch {
	case err != nil:
		e.warnOfBackup(fmt.Sprintf("cannot name the files that lack blocks (%v); %s", err, others))
	case more > 0 || len(missing) == cut.MaxNamedBlocks:
		e.warnOfBackup("further files lack bytes; " + others)
	}
	return files
}

// servesItself tells whether a bucket that this process has locked is a directory of the cluster: the mount then shows
// the lock.
func (e *Env) servesItself(ctx context.Context, dest store.Store) bool {
	path, isBucket := strings.CutPrefix(dest.String(), "s3://")
	ctx, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	return isBucket && until(ctx, func() error {
		mount, err := e.mount()
		if err == nil && !store.ShowsOwnLock(filepath.Join(mount, s3state.Buckets, path)) {
			err = os.ErrNotExist
		}
		return err
	}) == nil
}

func (o *createOptions) printCreated(env *Env, b createdBackup) error {
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(b)
	} else if o.schedule == nil && screen(env.Stdout) == nil && screen(env.Stderr) == nil {
		return nil // cron mails whatever is printed
	}
	fmt.Fprintf(env.Stdout, "created %s: %s of data, wrote %s in %.1f s",
		b.ID, backupSize(b.Bytes), backupSize(b.WrittenBytes), b.Seconds)
	if b.Writers > 0 {
		fmt.Fprintf(env.Stdout, " with %d writers", b.Writers)
	}
	fmt.Fprintln(env.Stdout)
	if b.Pruned != nil {
		printPruned(env, *b.Pruned)
	}
	return nil
}

// insideTree tells whether an absolute path, which need not exist, leads into a mount of /dc.
func insideTree(path string) bool {
	for ; path != "/"; path = filepath.Dir(path) {
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
			break
		}
	}
	for ; path != "/"; path = filepath.Dir(path) {
		var fs unix.Statfs_t
		if unix.Statfs(path, &fs) != nil || fs.Type != unix.FUSE_SUPER_MAGIC {
			return false
		} else if _, err := os.Lstat(filepath.Join(path, ".dc", "errors")); err == nil {
			return true
		}
	}
	return false
}
