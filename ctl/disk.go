package ctl

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"text/tabwriter"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	diskTimeout = time.Minute         // of one call
	drainLimit  = 30 * 24 * time.Hour // of waiting for a drain
)

func diskCommands() []*Command {
	change := func(action dcpb.DisksChangeRequest_Action) func(context.Context, *Env, any, []string) error {
		return func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) != 1 {
				return usagef("name the directory of one drive")
			}
			dir, err := filepath.Abs(args[0])
			if err != nil {
				return err
			}
			force, _ := opts.(*bool)
			return changeDisk(ctx, env, &dcpb.DisksChangeRequest{
				Header: &dcpb.Header{}, Action: action, Dir: dir, Force: force != nil && *force,
			})
		}
	}
	return []*Command{
		{
			Noun: "disk", Verb: "ls",
			Short: "list the drives on which this node keeps blocks",
			Long: "The first is the node's own directory. FREE is what blocks may still take. The metrics " +
				"dc_store_* show the drives of all nodes.",
			Example: "dcctl disk ls",
			Run:     runDiskLs,
		},
		{
			Noun: "disk", Verb: "add", Args: "DIR",
			Short: "keep blocks on another drive of this node",
			Long: "Mount the drive at DIR first. The node remembers it, and never writes to DIR while the drive is " +
				"not there. New blocks go to the drives in proportion to their free space. For a drive that has " +
				"failed, the command opens it again with the blocks that it still has.",
			Example: "dcctl disk add /mnt/disk2",
			Run:     change(dcpb.DisksChangeRequest_ADD),
		},
		{
			Noun: "disk", Verb: "drain", Args: "DIR",
			Short: "move the blocks of a drive to the other drives of this node",
			Long: "The command waits until the drive is empty. The drain goes on after Ctrl-C and after a restart, " +
				"and the drive takes no new blocks until `dcctl disk undrain`. The node's own directory can be " +
				"drained too, and then keeps everything but blocks.",
			Example: "dcctl disk drain /mnt/disk2",
			Run:     change(dcpb.DisksChangeRequest_DRAIN),
		},
		{
			Noun: "disk", Verb: "undrain", Args: "DIR",
			Short:   "let a drained drive take blocks again",
			Example: "dcctl disk undrain /mnt/disk2",
			Run:     change(dcpb.DisksChangeRequest_UNDRAIN),
		},
		{
			Noun: "disk", Verb: "rm", Args: "DIR",
			Short:   "stop using a drive that is drained or does not work",
			Long:    "The drive can then be unmounted. No file on it is deleted.",
			Example: "dcctl disk rm /mnt/disk2",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Bool("force", false, "give up its blocks; those that have no other copy are lost")
			},
			Run: change(dcpb.DisksChangeRequest_REMOVE),
		},
	}
}

func runDiskLs(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("disk ls takes no arguments")
	}
	return env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) error {
		disks, err := dcpb.NewDisksClient(cc).List(ctx, &dcpb.DisksListRequest{Header: &dcpb.Header{}})
		if err != nil {
			return err
		}
		return writeDisks(env, disks)
	})
}

func changeDisk(ctx context.Context, env *Env, q *dcpb.DisksChangeRequest) error {
	drain, limit := q.Action == dcpb.DisksChangeRequest_DRAIN, diskTimeout
	if drain {
		limit = drainLimit
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) error {
		c := dcpb.NewDisksClient(cc)
		once, cancel := context.WithTimeout(ctx, diskTimeout)
		defer cancel()
		disks, err := c.Change(once, q)
		if err == nil && drain {
			disks, err = awaitDrain(ctx, env, c, q.Dir, disks)
		}
		if err != nil {
			return err
		}
		return writeDisks(env, disks)
	})
}

func awaitDrain(
	ctx context.Context, env *Env, c dcpb.DisksClient, dir string, disks *dcpb.DisksReply,
) (*dcpb.DisksReply, error) {
	progress := newProgressLine(env)
	defer progress.clear()
	for total := 0; ; {
		i := slices.IndexFunc(disks.Disks, func(d *dcpb.DisksDisk) bool { return d.Dir == dir })
		if i < 0 {
			return nil, fmt.Errorf("%s has been removed", dir)
		}
		d := disks.Disks[i]
		switch {
		case d.State == "drained":
			return disks, nil
		case d.State != "draining":
			return nil, fmt.Errorf("the drain of %s has ended: the disk is %s", dir, d.State)
		case d.Problem != "":
			return nil, fmt.Errorf("%d blocks are still on %s, and the node keeps trying: %s", d.Blocks, dir, d.Problem)
		}
		total = max(total, int(d.Blocks))
		progress.show(total-int(d.Blocks), total, "blocks, "+bytesText(uint64(d.UsedBytes))+" left")
		if !retry.Sleep(ctx, lookEvery) {
			return nil, ctx.Err()
		}
		once, cancel := context.WithTimeout(ctx, diskTimeout)
		var err error
		disks, err = c.List(once, &dcpb.DisksListRequest{Header: &dcpb.Header{}})
		if cancel(); err != nil {
			return nil, err
		}
	}
}

func writeDisks(env *Env, disks *dcpb.DisksReply) error {
	if env.JSON {
		return writeJSON(env, disks)
	}
	t := tabwriter.NewWriter(env.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tDISK\tSTATE\tBLOCKS\tUSED\tFREE\tSIZE\tPROBLEM")
	for _, d := range disks.Disks {
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\t%s\t%s\t%s\t%s\n", disks.Node, d.Dir, d.State, d.Blocks,
			bytesText(uint64(d.UsedBytes)), bytesText(uint64(d.FreeBytes)), bytesText(uint64(d.SizeBytes)),
			dash(d.Problem))
	}
	return t.Flush()
}
