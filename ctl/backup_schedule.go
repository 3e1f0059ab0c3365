package ctl

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

const (
	// scheduleTimeout bounds a change of the schedule, which may wait for the lease of a dead node to end.
	scheduleTimeout = 3 * time.Minute
	dailyBackups    = 24 * time.Hour
)

type scheduleOptions struct {
	createOptions
	every    time.Duration
	at       string
	off, run bool
	flags    *flag.FlagSet
}

func backupScheduleCommand() *Command {
	return &Command{
		Noun: "backup", Verb: "schedule", Args: "[DEST --every TIME --keep N | --off]",
		Short: "have the cluster make backups by itself, or show that schedule",
		Long: "Sets the cluster's one schedule, and starts its first backup. The backups run on full members, need " +
			"no login, and go on when you are removed. A directory is used from the members that find it at the same " +
			"path now. The settings for S3 and the recipients are stored encrypted. A backup that fails or is missed " +
			"raises an alert. Without arguments it shows the schedule and its last outcome.\n" + destinationHelp +
			"\n" + writersHelp +
			"\nWith plain tools, this starts a backup now: echo start > /dc/jobs/backup-schedule/ctl",
		Example: "dcctl backup schedule /mnt/backups/dc --every 24h --keep 14\n" +
			"dcctl backup schedule s3://backups/dc --at 03:00 --keep 14 --encrypt-to recipients.txt\n" +
			"dcctl backup schedule",
		Flags: func(fs *flag.FlagSet) any {
			o := &scheduleOptions{flags: fs}
			o.addKeepFlag(fs, "after each backup remove all but the newest `N` (default: keep all)")
			o.addWriterFlags(fs)
			fs.DurationVar(&o.every, "every", dailyBackups, "the `time` from the start of one backup to the next")
			fs.StringVar(&o.at, "at", "", "the time of day of daily backups, as `HH:MM` in UTC")
			fs.BoolVar(&o.off, "off", false, "remove the schedule, and end its running backup; DEST stays as it is")
			fs.BoolVar(&o.run, "run", false, "make one backup of the schedule in this process, as its job does")
			return o
		},
		Run: abandonable(runBackupSchedule),
	}
}

func (o *scheduleOptions) check(args []string) error {
	var hasSettings bool
	o.flags.Visit(func(f *flag.Flag) {
		hasSettings = hasSettings ||
			slices.Contains([]string{"every", "at", "keep", "encrypt-to", "rate", "writers", "new"}, f.Name)
	})
	switch _, badTime := time.Parse("15:04", o.at); {
	case o.off && o.run, (o.off || o.run) && (hasSettings || len(args) > 0):
		return usagef("--off and --run take no destination and no other flag")
	case len(args) > 1, len(args) == 0 && hasSettings:
		return usagef("name one destination: a directory or s3://BUCKET/PREFIX")
	case len(args) == 1 && !utf8.ValidString(args[0]):
		return usagef("the destination of a schedule must be valid UTF-8")
	case o.every < time.Second || o.every%time.Second != 0:
		return usagef("--every must be whole seconds and at least 1s, such as 24h")
	case o.at != "" && (badTime != nil || o.every != dailyBackups):
		return usagef("--at takes a time of day such as 03:00, and goes only with --every 24h")
	}
	return nil
}

func runBackupSchedule(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*scheduleOptions)
	if err := o.check(args); err != nil {
		return err
	}
	if o.run {
		return runScheduledBackup(ctx, env)
	}
	var err error // withConn would drop the advice that is wrapped around it
	refused := env.withConn(ctx, func(limited context.Context, cc *grpc.ClientConn) error {
		// This fails for the wrong user and for an old daemon, before anything is created in the destination.
		status, refused := cutpb.NewSchedulesClient(cc).Show(limited, &cutpb.ScheduleRequest{})
		if refused != nil {
			return refused
		}
		if o.off || len(args) > 0 {
			status, err = o.change(ctx, env, cc, args)
		}
		if err == nil {
			err = env.printSchedule(ctx, cc, status)
		}
		return nil
	})
	if errors.Is(refused, dc.Unsupported) {
		return errors.New("this node's daemon is too old for a schedule of backups; see `dcctl upgrade status`")
	}
	return cmp.Or(refused, err)
}

// change sets or removes the schedule, and returns it as it is afterwards.
func (o *scheduleOptions) change(
	ctx context.Context, env *Env, cc *grpc.ClientConn, args []string,
) (*cutpb.ScheduleStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, scheduleTimeout)
	defer cancel()
	defer env.showBackupProgress("", "changing the schedule", new(backup.Progress))()
	daemon := cutpb.NewSchedulesClient(cc)
	if o.off {
		_, err := daemon.Remove(ctx, &cutpb.ScheduleRequest{})
		return &cutpb.ScheduleStatus{}, rpc.FromStatus(err)
	}
	request, err := o.request(ctx, env, cc, args)
	if err != nil {
		return nil, err
	}
	if _, err := daemon.Set(ctx, request); err != nil {
		return nil, rpc.FromStatus(err)
	}
	status, err := daemon.Show(ctx, &cutpb.ScheduleRequest{})
	if nodes := status.GetSchedule().GetNodes(); len(nodes) == 1 {
		env.warnOfBackup(fmt.Sprintf("only %s finds %s, so no backup is made while that node is down; mount it on "+
			"other members too and repeat this command, or use S3", nodes[0], status.Schedule.Destination))
	}
	return status, rpc.FromStatus(err)
}

func (o *scheduleOptions) request(
	ctx context.Context, env *Env, cc *grpc.ClientConn, args []string,
) (*cutpb.SetScheduleRequest, error) {
	dest, err := env.openDestination(args)
	if err != nil {
		return nil, err
	}
	if err := o.startDestination(ctx, env, cc, dest); err != nil {
		return nil, err
	}
	repo, err := backup.Open(ctx, dest, nil)
	if err != nil {
		return nil, err
	}
	secrets := &cutpb.ScheduleSecrets{Recipients: repo.Recipients()}
	if _, isDir := dest.(store.Dir); !isDir {
		if secrets.Variables, err = store.Variables(env.Getenv); err != nil {
			return nil, err
		}
	}
	if secrets.Variables["AWS_SESSION_TOKEN"] != "" {
		env.warnOfBackup("the keys for S3 are temporary, so the backups will fail when they expire")
	}
	return &cutpb.SetScheduleRequest{Secrets: secrets, Schedule: &cutpb.Schedule{
		Destination: dest.String(), Repository: repo.ID(),
		EverySeconds: int64(o.every / time.Second), At: o.at, Keep: int64(o.keep), Rate: o.rate,
		Writers: int64(o.writers),
	}}, nil
}

// startDestination creates the repository, or checks that it fits. Scheduled runs never create one.
func (o *scheduleOptions) startDestination(ctx context.Context, env *Env, cc *grpc.ClientConn, dest store.Store) error {
	st, err := dcpb.NewAdminClient(cc).Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
	if err != nil {
		return rpc.FromStatus(err)
	}
	place, err := locateDestination(ctx, cc, dest)
	if err != nil {
		return err
	}
	w, err := backup.OpenWriter(ctx, dest, backup.WriterConfig{
		Cluster: st.Cluster, Recipients: o.recipients, MayStart: func() error { return o.mayStart(env, place) },
	})
	if errors.Is(err, dc.Busy) && !place.started { // it has been checked, and a backup is writing to it
		return nil
	} else if err != nil {
		return err
	}
	defer w.Close()
	if place.ownDisk && !o.startOver {
		env.warnOfOwnDisk(dest)
	} else if env.servesItself(ctx, dest) {
		env.warnOfOwnEndpoint(dest)
	}
	return nil
}

// runScheduledBackup is the task of the schedule's job.
func runScheduledBackup(ctx context.Context, env *Env) error {
	var run *cutpb.BeginReply
	err := env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		run, err = cutpb.NewSchedulesClient(cc).Begin(ctx, &cutpb.ScheduleRequest{})
		return err
	})
	if err != nil {
		return err
	}
	dest, err := store.Open(run.Schedule.Destination, func(name string) string { return run.Secrets.Variables[name] })
	if err != nil {
		return err
	}
	o := createOptions{
		pruneOptions: pruneOptions{keep: int(run.Schedule.Keep), wait: defaultBackupWait},
		recipients:   run.Secrets.Recipients, rate: run.Schedule.Rate, schedule: run.Schedule,
		writers: int(run.Schedule.Writers), credentials: run.Secrets.Variables,
	}
	if err = o.createIn(ctx, env, dest); err == exitMissingBlocks { // the last line of the log is shown as the cause
		return errors.New("the backup is made, but lacks blocks that could not be read; see `dcctl data status`")
	}
	return err
}
