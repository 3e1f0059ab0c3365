package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"strconv"
	"sync"
	"time"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
)

// defaultBackupWait is longer than the lock of a killed run lasts on S3.
const defaultBackupWait = 2 * time.Minute

const destinationHelp = "DEST is a directory or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID and " +
	"AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL unless the server is Amazon's. What is not set is taken from the " +
	"profile AWS_PROFILE or \"default\" in ~/.aws/credentials and ~/.aws/config."

func backupCommands() []*Command {
	return []*Command{
		backupCreateCommand(), backupScheduleCommand(), backupRestoreCommand(), restoreBlocksCommand(),
		{
			Noun: "backup", Verb: "ls", Args: "DEST", Short: "list the backups in a directory or bucket",
			Long: "SIZE is the uncompressed size of a backup, STORED what it needs in DEST, most of which it " +
				"shares with other backups, and NEW what it added. STATE tells whether all its files are there; only " +
				"`dcctl backup verify` reads them. It needs neither a cluster nor a private key.\n" + destinationHelp,
			Example: "dcctl backup ls /mnt/backups/dc",
			Run:     abandonable(runBackupList),
		},
		{
			Noun: "backup", Verb: "verify", Args: "DEST", Short: "read all backups and check that they can be restored",
			Long: "Names each file that is damaged, truncated, missing or foreign, and fails if there is one. Of " +
				"encrypted backups it checks only the checksums, unless it is given the private key. It needs no " +
				"cluster, and changes nothing.\n" + destinationHelp,
			Example: "dcctl backup verify /mnt/backups/dc\ndcctl backup verify s3://backups/dc --identity key.txt",
			Flags: func(fs *flag.FlagSet) any {
				return fs.String("identity", "", "`file` with the age private key (default $DC_BACKUP_IDENTITY)")
			},
			Run: abandonable(runBackupVerify),
		},
		{
			Noun: "backup", Verb: "prune", Args: "DEST --keep N", Short: "remove all but the newest backups",
			Long: "Removes the older backups, and the files that only they or failed runs need. It removes " +
				"nothing if the newest backup is incomplete, and keeps all since the last one that lacks no block. " +
				"It needs neither a cluster nor a private key.\n" + destinationHelp,
			Example: "dcctl backup prune /mnt/backups/dc --keep 7",
			Flags: func(fs *flag.FlagSet) any {
				o := new(pruneOptions)
				o.addFlags(fs, "keep the newest `N` backups; at least 1")
				return o
			},
			Run: abandonable(runBackupPrune),
		},
		writePacksCommand(),
	}
}

type runFunc = func(context.Context, *Env, any, []string) error

// abandonable lets a signal end a verb whose destination hangs.
func abandonable(run runFunc) runFunc {
	return func(ctx context.Context, env *Env, opts any, args []string) error {
		return store.AbandonIfStuck(ctx, func() error { return run(ctx, env, opts, args) })
	}
}

type pruneOptions struct {
	keep int // 0 if not given
	wait time.Duration
}

func (o *pruneOptions) addFlags(fs *flag.FlagSet, keepUsage string) {
	o.addKeepFlag(fs, keepUsage)
	fs.DurationVar(&o.wait, "wait", defaultBackupWait, "`time` to wait for another backup or prune of DEST to end")
}

func (o *pruneOptions) addKeepFlag(fs *flag.FlagSet, usage string) {
	fs.Func("keep", usage, func(word string) (err error) {
		if o.keep, err = strconv.Atoi(word); err != nil || o.keep < 1 {
			return errors.New("the number of backups to keep must be at least 1")
		}
		return nil
	})
}

func (e *Env) openDestination(args []string) (store.Store, error) {
	if len(args) != 1 {
		return nil, usagef("name one destination: a directory or s3://BUCKET/PREFIX")
	}
	return store.Open(args[0], e.Getenv)
}

// A listedBackup is the JSON form of a backup.
type listedBackup struct {
	ID           string    `json:"id"`
	Time         time.Time `json:"time,omitzero"`
	Cluster      string    `json:"cluster,omitempty"`
	Encrypted    bool      `json:"encrypted"`
	Bytes        int64     `json:"bytes"`
	StoredBytes  int64     `json:"stored_bytes"`
	WrittenBytes int64     `json:"written_bytes"`
	Problem      string    `json:"problem,omitempty"`

	MissingBlocks int64  `json:"missing_blocks,omitzero"`
	Path          string `json:"path,omitzero"` // of a backup of one tree
}

func describeBackup(m *backup.Manifest, encrypted bool) listedBackup {
	return listedBackup{
		m.ID, m.Time, m.Cluster, encrypted, m.Bytes(), m.StoredBytes(), m.WrittenBytes, "", m.MissingBlocks, m.Path,
	}
}

func runBackupList(ctx context.Context, env *Env, _ any, args []string) error {
	dest, err := env.openDestination(args)
	if err != nil {
		return err
	}
	repo, err := backup.Open(ctx, dest, nil)
	if err != nil {
		return err
	}
	t := &table{columns: []string{"id", "time", "size", "stored", "new", "encrypted", "state"}}
	var firstProblem error
	err = repo.List(ctx, func(m *backup.Manifest, problem error) error {
		b, state, encrypted := describeBackup(m, repo.Encrypted()), "complete", "no"
		if problem != nil {
			b.Problem, state = problem.Error(), "DAMAGED"
			firstProblem = cmp.Or(firstProblem, fmt.Errorf("backup %s cannot be restored: %w", m.ID, problem))
		} else if m.MissingBlocks > 0 {
			state = fmt.Sprintf("lacks %d blocks", m.MissingBlocks)
		}
		if b.Encrypted {
			encrypted = "yes"
		}
		if env.JSON {
			return json.NewEncoder(env.Stdout).Encode(b)
		} else if m.Time.IsZero() {
			t.rows = append(t.rows, []string{b.ID, "-", "-", "-", "-", encrypted, "UNREADABLE"})
			return nil
		}
		t.rows = append(t.rows, []string{
			b.ID, b.Time.Format(time.RFC3339), backupSize(b.Bytes), backupSize(b.StoredBytes),
			backupSize(b.WrittenBytes), encrypted, state,
		})
		return nil
	})
	if repo.Path() != "" {
		t.columns = append(t.columns, "path")
		for i := range t.rows {
			t.rows[i] = append(t.rows[i], repo.Path())
		}
	}
	if err == nil && !env.JSON {
		err = t.print(env.Stdout, false)
	}
	return cmp.Or(err, firstProblem)
}

func runBackupVerify(ctx context.Context, env *Env, opts any, args []string) error {
	dest, err := env.openDestination(args)
	if err != nil {
		return err
	}
	identities, err := backup.ReadIdentities(cmp.Or(*opts.(*string), env.Getenv("DC_BACKUP_IDENTITY")))
	if err != nil {
		return err
	}
	repo, err := backup.Open(ctx, dest, identities)
	if err != nil {
		return err
	}
	var progress backup.Progress
	stop := env.showBackupProgress("verifying", "listing "+dest.String(), &progress)
	report, err := repo.Verify(ctx, &progress)
	stop()
	if err != nil {
		return err
	}
	if env.JSON {
		err = json.NewEncoder(env.Stdout).Encode(report)
	} else {
		printVerdicts(env, report)
	}
	for _, problem := range report.Problems {
		fmt.Fprintln(env.Stderr, "dcctl:", problem)
	}
	if len(report.Problems) > 0 && len(report.Backups) > 0 {
		return fmt.Errorf("%s did not pass; `dcctl backup create --full` makes a backup that needs none of its old "+
			"files, and prune then removes those", dest)
	} else if len(report.Problems) > 0 {
		return exitError(ExitFailed)
	}
	return err
}

func printVerdicts(env *Env, report backup.Report) {
	for _, v := range report.Backups {
		if v.Problem == "" && v.MissingBlocks > 0 {
			fmt.Fprintf(env.Stdout, "%s  lacks %d blocks that could not be read\n", v.ID, v.MissingBlocks)
		} else if v.Problem == "" {
			fmt.Fprintf(env.Stdout, "%s  ok\n", v.ID)
		} else {
			fmt.Fprintf(env.Stdout, "%s  DAMAGED  %s\n", v.ID, v.Problem)
		}
	}
	checked := "checksums and content"
	if !report.Content {
		checked = "checksums only; give --identity FILE to decrypt and check the content too"
	}
	fmt.Fprintf(env.Stdout, "read %s in %d files; checked %s\n", backupSize(report.Bytes), report.Objects, checked)
}

func runBackupPrune(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*pruneOptions)
	dest, err := env.openDestination(args)
	if err != nil {
		return err
	} else if o.keep == 0 {
		return usagef("say how many backups to keep, as in --keep 7")
	}
	stop := env.showBackupProgress("", "pruning "+dest.String(), new(backup.Progress))
	defer stop()
	w, err := backup.OpenWriter(ctx, dest, backup.WriterConfig{Wait: o.wait, Warn: env.warnOfBackup})
	if err != nil {
		return err
	}
	defer w.Close()
	pruned, err := w.Prune(ctx, o.keep)
	if stop(); err != nil {
		return err
	} else if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(pruned)
	}
	printPruned(env, pruned)
	return nil
}

func printPruned(env *Env, pruned backup.Pruned) {
	for _, id := range pruned.Removed {
		fmt.Fprintln(env.Stdout, "removed", id)
	}
	fmt.Fprintf(env.Stdout, "kept %d, freed %s\n", pruned.Kept, backupSize(pruned.FreedBytes))
}

func (e *Env) warnOfBackup(message string) {
	e.showLine("")
	fmt.Fprintln(e.Stderr, "dcctl: warning:", message)
}

// showBackupProgress updates a line on the terminal until stop is called. It shows before until the total is known.
func (e *Env) showBackupProgress(doing, before string, p *backup.Progress) (stop func()) {
	if screen(e.Stderr) == nil {
		return func() {}
	}
	done := make(chan struct{})
	var showing sync.WaitGroup
	showing.Go(func() {
		for last := int64(0); ; {
			select {
			case <-done:
				e.showLine("")
				return
			case <-time.After(time.Second):
			}
			now, total := p.Done.Load(), p.Total.Load()
			if total == 0 && now == 0 {
				e.showLine(before)
				continue
			}
			total = max(total, now)
			line := fmt.Sprintf("%s: %s of %s (%d%%), %s/s",
				doing, backupSize(now), backupSize(total), 100*now/total, backupSize(now-last))
			if writers := p.Writers.Load(); writers > 0 {
				line += fmt.Sprintf(", %d writers", writers)
			}
			e.showLine(line)
			last = now
		}
	})
	return sync.OnceFunc(func() {
		close(done)
		showing.Wait()
	})
}

func backupSize(bytes int64) string { return bytesText(uint64(bytes)) }
