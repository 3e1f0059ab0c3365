package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/ctl/internal/extract"
	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/restorepb"
	"missingos/srv/dcpb"
)

// backupChoice is the flags that choose and decrypt a backup.
type backupChoice struct {
	which, identity string
	salvage, part   bool
}

func (c *backupChoice) addFlags(fs *flag.FlagSet, byDefault string) {
	fs.StringVar(&c.which, "backup", "", "the `ID` or number of a backup in DEST (default: "+byDefault+")")
	fs.StringVar(&c.identity, "identity", "", "`file` with the age private key (default $DC_BACKUP_IDENTITY)")
}

func (c backupChoice) open(ctx context.Context, env *Env, destination string) (*backup.Backup, error) {
	dest, err := env.openDestination([]string{destination})
	if err != nil {
		return nil, err
	}
	identities, err := backup.ReadIdentities(cmp.Or(c.identity, env.Getenv("DC_BACKUP_IDENTITY")))
	if err != nil {
		return nil, err
	}
	choice := backup.Choice{Name: c.which, Salvage: c.salvage, Part: c.part, Warn: env.warnOfBackup}
	return backup.OpenBackup(ctx, dest, identities, choice)
}

// showPhases shows the progress of one phase after the other, until stop is called.
func (e *Env) showPhases() (_ extract.Phase, stop func()) {
	end := func() {}
	return func(doing string) *backup.Progress {
		end()
		progress := new(backup.Progress)
		e.showLine(doing)
		end = e.showBackupProgress(doing, doing, progress)
		return progress
	}, func() { end(); e.showLine("") }
}

type restoreOptions struct {
	backupChoice
	to string
}

func backupRestoreCommand() *Command {
	return &Command{
		Noun: "backup", Verb: "restore", Args: "DEST PATH [--to PATH2]",
		Short: "restore one file, directory, table or topic into the running cluster",
		Long: "PATH is below /dc/data, or is /dc/kv/TABLE or /dc/topics/TOPIC. PATH2 must not exist, and appears only " +
			"at the end. Files can also be restored to another filesystem, without a cluster. Run it as root. " +
			"It names what it cannot keep. If some files cannot be restored, it restores the others, names those, and " +
			"fails. After an interruption, run it again: it removes what was left, and begins " +
			"anew. It keeps the rows that it needs in $TMPDIR or /var/tmp.\n" + destinationHelp,
		Exits: ", 3 something was left out or has holes, because the backup lacks blocks or has damaged rows",
		Example: "dcctl backup restore /mnt/backups/dc /dc/data/home/ada/notes.txt\n" +
			"dcctl backup restore s3://backups/dc /dc/kv/users --to /dc/kv/users-old --backup 12 --identity key.txt",
		Flags: func(fs *flag.FlagSet) any {
			o := &restoreOptions{backupChoice: backupChoice{part: true}}
			o.addFlags(fs, "the newest")
			fs.BoolVar(&o.salvage, "salvage", false,
				"restore what is left of damaged files, tables and topics, and name what is missing")
			fs.StringVar(&o.to, "to", "", "the `path` to create (default: PATH)")
			return o
		},
		Run: abandonable(runBackupRestore),
	}
}

// A restoreRequest names what to restore.
type restoreRequest struct {
	tree string // data, kv or topics
	from string // below the tree
	to   string // a path of this machine
}

// splitTreePath divides an absolute path below a mount into its tree and the rest.
func splitTreePath(mount, path string) (tree, rest string, ok bool) {
	below, ok := strings.CutPrefix(path, strings.TrimSuffix(mount, "/")+"/")
	tree, rest, _ = strings.Cut(below, "/")
	return tree, rest, ok
}

// parseRestoreRequest takes absolute, clean paths. from may begin with /dc wherever the mount is, and to may be empty.
func parseRestoreRequest(mount, from, to string) (r restoreRequest, _ error) {
	var ok bool
	if r.tree, r.from, ok = splitTreePath(mount, from); !ok {
		r.tree, r.from, ok = splitTreePath("/dc", from)
	}
	whole := r.from != "" && !strings.Contains(r.from, "/")
	switch {
	case !ok || r.tree != "data" && r.tree != "kv" && r.tree != "topics":
		return r, usagef("%s is not below /dc/data, /dc/kv or /dc/topics; `dcd restore` restores all trees", from)
	case slices.Contains(strings.Split(r.from, "/"), ".dc"):
		return r, usagef("%s is in a directory .dc; snapshots and trashes come back only with `dcd restore`", from)
	case r.tree != "data" && !whole:
		return r, usagef("%s is not one table or topic; restore a whole one under another name, and copy from it", from)
	}
	r.to = cmp.Or(to, filepath.Join(mount, r.tree, r.from))
	tree, name, inMount := splitTreePath(mount, r.to)
	if r.tree == "data" && inMount && tree != "data" {
		return r, usagef("files cannot go to %s; choose a path below %s/data, or outside the mount", r.to, mount)
	}
	if r.tree != "data" && (!inMount || tree != r.tree || name == "" || name == ".dc" || strings.Contains(name, "/")) {
		return r, usagef("--to must be %s/NAME", filepath.Join(mount, r.tree))
	}
	return r, nil
}

// A restoredPath is the JSON form of the result.
type restoredPath struct {
	Backup string `json:"backup"`
	Path   string `json:"path"`
	To     string `json:"to"`
	extract.Result
	Seconds float64 `json:"seconds"`
}

func runBackupRestore(ctx context.Context, env *Env, opts any, args []string) error {
	o, started := opts.(*restoreOptions), time.Now()
	if len(args) != 2 {
		return usagef("name a destination and one path in its backup")
	}
	r, err := o.request(env, args[1])
	if err != nil {
		return err
	}
	b, err := o.open(ctx, env, args[0])
	if err != nil {
		return err
	}
	if !backupCovers(b.Path, filepath.Join("/dc", r.tree, r.from)) {
		return fmt.Errorf("backup %s has only %s; name that directory or a path in it", b.ID, b.Path)
	}
	result, err := r.restore(ctx, env, b)
	if err != nil && ctx.Err() != nil {
		return errors.New("the restore was interrupted; run it again")
	} else if err != nil {
		return err
	}
	env.warnOfRestore(result)
	if env.JSON {
		path, seconds := filepath.Join("/dc", r.tree, r.from), float64(time.Since(started).Milliseconds())/1000
		err = json.NewEncoder(env.Stdout).Encode(restoredPath{b.ID, path, r.to, result, seconds})
	} else {
		counted := map[string]string{"directory": "names", "table": "rows", "topic": "messages"}[result.Kind]
		if counted != "" {
			counted = fmt.Sprintf("%d %s, ", result.Count, counted)
		}
		_, err = fmt.Fprintf(env.Stdout, "restored %s %s from backup %s: %s%s\n",
			result.Kind, r.to, b.ID, counted, backupSize(result.Bytes))
	}
	if err == nil && len(result.FailedFiles) > 0 {
		return fmt.Errorf("%s is incomplete: all is restored except for what is named above", r.to)
	}
	if err == nil && len(result.MissingFiles)+len(result.SalvagedFiles)+len(result.Lost) > 0 {
		return exitMissingBlocks
	}
	return err
}

// warnOfRestore names all that is not as it was.
func (e *Env) warnOfRestore(result extract.Result) {
	for _, note := range result.Notes {
		e.warnOfBackup(note)
	}
	for _, path := range result.MissingFiles {
		e.warnOfBackup(fmt.Sprintf("%q is left out, because the backup lacks some of its blocks", path))
	}
	if len(result.MissingFiles) > 0 {
		fmt.Fprintln(e.Stderr, "dcctl:", extract.SalvageAdvice)
	}
	for _, f := range result.SalvagedFiles {
		for _, r := range f.Missing {
			e.warnOfBackup(fmt.Sprintf("%q lacks %d bytes at offset %d, which now read as zeros",
				f.Path, r.Length, r.Offset))
		}
		if f.Disk {
			e.warnOfBackup(fmt.Sprintf("%q is the image of a disk; check its filesystem before a job uses it "+
				"(see \"Salvage damaged files\" in the operations guide)", f.Path))
		}
	}
	for _, f := range result.Lost {
		e.warnOfBackup(fmt.Sprintf("%q %s", f.Path, f.Problem))
	}
	for _, f := range result.FailedFiles {
		fmt.Fprintf(e.Stderr, "dcctl: %q %s\n", f.Path, f.Problem)
	}
}

func (o *restoreOptions) request(env *Env, path string) (restoreRequest, error) {
	mount, noMount := env.mount()
	mount, err := filepath.Abs(cmp.Or(mount, "/dc"))
	from, fromErr := filepath.Abs(path)
	var to string
	if err = cmp.Or(err, fromErr); err == nil && o.to != "" {
		to, err = filepath.Abs(o.to)
	}
	if err != nil {
		return restoreRequest{}, err
	}
	r, err := parseRestoreRequest(mount, from, to)
	if _, _, inMount := splitTreePath(mount, r.to); err == nil && inMount {
		err = noMount
	}
	return r, err
}

func (r restoreRequest) restore(ctx context.Context, env *Env, b *backup.Backup) (result extract.Result, err error) {
	phase, stop := env.showPhases()
	defer stop()
	source, err := extract.Open(b, cmp.Or(env.Getenv("TMPDIR"), "/var/tmp"), phase)
	if err != nil {
		return result, err
	}
	defer func() { err = cmp.Or(err, source.Close()) }()
	if r.tree == "data" {
		return source.Files(ctx, r.from, r.to)
	}
	restore := source.Table
	if r.tree == "topics" {
		restore = source.Topic
	}
	unreachable := env.withConn(ctx, func(_ context.Context, cc *grpc.ClientConn) error {
		result, err = restore(ctx, restorepb.NewStagingClient(cc), r.from, filepath.Base(r.to))
		return nil
	})
	if errors.Is(err, dc.Unsupported) {
		err = fmt.Errorf("%w; restoring a table or topic needs a daemon of 0.13 on this machine", err)
	}
	return result, cmp.Or(unreachable, err)
}

type restoreBlocksOptions struct {
	backupChoice
	noSpaceCheck, giveUp bool
}

func restoreBlocksCommand() *Command {
	return &Command{
		Noun: "backup", Verb: "restore-blocks", Args: "DEST",
		Short: "finish a restore that is larger than one machine",
		Long: "After `dcd restore --defer-blocks`, and after the other nodes have joined, this copies the content of " +
			"files from the backup to the nodes with the most free space. Each block gets one copy, and its others " +
			"when all are back. Run it as root on any full member. A run that was interrupted continues when you " +
			"repeat it.\n" + destinationHelp,
		Example: "dcctl backup restore-blocks /mnt/backups/dc",
		Flags: func(fs *flag.FlagSet) any {
			o := new(restoreBlocksOptions)
			o.addFlags(fs, "the one that `dcd restore` took")
			fs.BoolVar(&o.salvage, "salvage", false,
				"begin although files of the backup are missing or damaged, its index too")
			fs.BoolVar(&o.noSpaceCheck, "no-space-check", false, "begin although the files would not fit uncompressed")
			fs.BoolVar(&o.giveUp, "give-up", false,
				"without DEST: end the restore, and lose the blocks that are not back")
			return o
		},
		Run: abandonable(runRestoreBlocks),
	}
}

func runRestoreBlocks(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*restoreBlocksOptions)
	if o.giveUp && len(args) != 0 || !o.giveUp && len(args) != 1 {
		return usagef("name one destination, or give --give-up without one")
	}
	var result extract.BlocksResult
	var err error // withConn would drop the advice that is wrapped around it
	unreachable := env.withConn(ctx, func(limited context.Context, cc *grpc.ClientConn) error {
		st, statusErr := dcpb.NewAdminClient(cc).Status(limited, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
		switch {
		case statusErr != nil:
		case st.Restoring == "":
			fmt.Fprintln(env.Stderr, "dcctl: the cluster has no unfinished restore")
		case o.giveUp:
			result, err = extract.GiveUp(ctx, restorepb.NewBlocksClient(cc))
		default:
			result, err = o.restore(ctx, env, restorepb.NewBlocksClient(cc), args[0], st.Restoring)
		}
		return statusErr
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return errors.New("the restore was interrupted; run the same command again to continue it")
	case errors.Is(err, dc.Unavailable):
		return fmt.Errorf("%w; run the same command again to continue", err)
	case err != nil || unreachable != nil:
		return cmp.Or(unreachable, err)
	case env.JSON:
		return json.NewEncoder(env.Stdout).Encode(result)
	case o.giveUp:
		_, err = fmt.Fprintf(env.Stdout, "gave up %d blocks; `dcctl data check` names their files\n", result.Lost)
	default:
		_, err = fmt.Fprintf(env.Stdout, "restored %d blocks, %s; `dcctl data status` shows how they get their other "+
			"copies\n", result.Blocks, backupSize(result.Bytes))
	}
	return err
}

func (o *restoreBlocksOptions) restore(
	ctx context.Context, env *Env, daemon restorepb.BlocksClient, destination, restoring string,
) (extract.BlocksResult, error) {
	cluster, id, _ := strings.Cut(restoring, "/")
	o.which = cmp.Or(o.which, id)
	b, err := o.open(ctx, env, destination)
	if err != nil {
		return extract.BlocksResult{}, err
	}
	if b.Path != "" {
		return extract.BlocksResult{}, fmt.Errorf("%s has only %s, not a whole cluster", destination, b.Path)
	}
	if b.Cluster != cluster { // in which the same ids stand for other bytes
		return extract.BlocksResult{}, fmt.Errorf("%s has backups of cluster %s, but this cluster comes from one of %s",
			destination, b.Cluster, cluster)
	}
	phase, stop := env.showPhases()
	defer stop()
	return extract.Blocks(ctx, b, daemon, !o.noSpaceCheck, phase)
}
