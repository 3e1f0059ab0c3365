package ctl

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"time"
)

type jobStartOptions struct {
	restored, dryRun bool
	timeout          time.Duration
}

func jobStartCommand() *Command {
	c := jobVerb("start", "", "run a finished job again, run a cron job now, or resume the jobs after a restore")
	startOne := c.Run
	c.Args = "JOB | --restored"
	c.Long = "--restored resumes the jobs that `dcd restore` has stopped, and that nobody has started, stopped or " +
		"replaced since: your own, or as root those of all users. Services come first, in the order of Compose's " +
		"depends_on, and then the other jobs. Tasks that had finished do not run again, and jobs that were waiting " +
		"or paused wait again.\nIt prints a line for each job, with the reason and what to do if the job could not " +
		"start, and goes on with the others. Repeat it when you have fixed that, or after Ctrl-C.\n" +
		c.Long + "\nFor --restored: cat /dc/jobs/.dc/restored; echo resume > /dc/jobs/JOB/ctl"
	c.Example += "\ndcctl job start --restored --dry-run\ndcctl job start --restored"
	c.Exits = ", 3 a job could not be resumed, or a service is not ready (with --restored)"
	c.Flags = func(fs *flag.FlagSet) any {
		o := new(jobStartOptions)
		fs.BoolVar(&o.restored, "restored", false, "resume the jobs that a restore has stopped")
		fs.BoolVar(&o.dryRun, "dry-run", false, "with --restored, list the jobs and start none")
		fs.DurationVar(&o.timeout, "wait-timeout", defaultWaitSeconds*time.Second,
			"with --restored, stop waiting for a service that makes no progress for this `time`")
		return o
	}
	c.Run = func(ctx context.Context, env *Env, opts any, args []string) error {
		switch o := opts.(*jobStartOptions); {
		case o.restored && len(args) > 0:
			return usagef("job start --restored takes no job; for one, write resume to its file ctl")
		case o.timeout <= 0:
			return usagef("--wait-timeout must be above 0")
		case o.restored:
			return startRestored(ctx, env, o)
		case o.dryRun:
			return usagef("--dry-run needs --restored")
		}
		return startOne(ctx, env, nil, args)
	}
	return c
}

func startRestored(ctx context.Context, env *Env, o *jobStartOptions) error {
	r, err := readRestoredJobs(ctx, env, o)
	if err != nil {
		return err
	}
	if len(r.jobs) == 0 {
		fmt.Fprintln(env.Stderr, "dcctl: no job that you may start is stopped by a restore")
		return nil
	}
	err = r.run(ctx)
	t, failed := &table{columns: []string{"job", "type", "result", "detail"}}, 0
	for _, j := range r.jobs {
		if j.result == "" { // the command was interrupted
			continue
		}
		if t.rows = append(t.rows, []string{j.name, j.kind, j.result, j.detail}); j.hasFailed() {
			failed++
		}
	}
	if len(t.rows) == 0 {
		return err
	}
	if printErr := t.print(env.Stdout, env.JSON); err != nil || printErr != nil || failed == 0 {
		return cmp.Or(err, printErr)
	}
	fmt.Fprintf(env.Stderr, "dcctl: %d of %d jobs need attention. Repeat the command for those that are blocked "+
		"when you have fixed the cause, or give one up with `dcctl job stop JOB`\n", failed, len(r.jobs))
	return exitError(exitJobFailed)
}
