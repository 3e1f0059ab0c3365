package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/proc"
)

type usageOptions struct {
	by    string
	since time.Duration
}

func usageCommand() *Command {
	return &Command{
		Noun: "usage", Short: "show who uses the drives and the processors",
		Long: "Lists the space in files, tables, topics, the scratch space of tasks and local volumes, and the " +
			"processor time of jobs, with the most space first. Sizes are those of one copy. Files, tables and " +
			"topics belong to no job. `--by tree` lists each directory at the top of /dc/data, each table and " +
			"topic, and the tasks and local volumes of each node. " +
			"While tasks hold GPUs, the column gpus has their nodes and numbers.\n" +
			"The time that it takes grows with the number of files. Nodes and groups that do not answer are named " +
			"on standard error. It is for administrators, on a full member.\n" +
			"With plain tools, for one directory, table or topic: cat /dc/data/DIR/.dc/stat",
		Example: "dcctl usage\ndcctl usage --by job --since 1h\ndcctl usage --by tree --json | jq '.rows[0]'",
		Exits:   ", 3 some part could not be counted",
		Flags: func(fs *flag.FlagSet) any {
			o := &usageOptions{}
			fs.StringVar(&o.by, "by", "user", "`what` to sum by: user, job or tree")
			fs.DurationVar(&o.since, "since", 24*time.Hour, "sum the processor time of this last `period`")
			return o
		},
		Run: runUsage,
	}
}

func runUsage(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*usageOptions)
	by, known := dcpb.UsageRequest_By_value[strings.ToUpper(o.by)]
	switch {
	case len(args) > 0:
		return usagef("usage takes no arguments")
	case !known:
		return usagef("cannot sum by %q; use user, job or tree", o.by)
	case o.since <= 0:
		return usagef("--since must be positive")
	}
	sums := &usageSums{by: dcpb.UsageRequest_By(by), rows: map[usageKey]*usageRow{}, missing: []string{}}
	err := env.withConn(ctx, func(_ context.Context, cc *grpc.ClientConn) error { // the count has no deadline
		return receiveUsage(ctx, env, cc, sums, o.since)
	})
	if errors.Is(err, dc.Unsupported) {
		return errors.New("the daemon is too old to report usage; restart it, so that it runs the installed version")
	} else if err != nil {
		return err
	}
	if err := sums.print(env); err != nil || len(sums.missing) == 0 {
		return err
	}
	for _, text := range sums.missing {
		fmt.Fprintln(env.Stderr, "dcctl: not counted:", proc.Escape(text))
	}
	return exitError(3)
}

func receiveUsage(ctx context.Context, env *Env, cc *grpc.ClientConn, sums *usageSums, period time.Duration) error {
	stream, err := dcpb.NewUsageClient(cc).Report(ctx, &dcpb.UsageRequest{By: sums.by, PeriodMs: period.Milliseconds()})
	if err != nil {
		return err
	}
	defer env.showLine("")
	var progress *progressLine
	for step := ""; ; {
		reply, err := stream.Recv()
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		sums.add(reply)
		if progress == nil || reply.Step != step {
			step, progress = reply.Step, newProgressLine(env)
			env.showLine("reading " + step + "...")
		} else if reply.Total > 0 {
			progress.show(int(reply.Done), int(reply.Total), step)
		}
	}
}
