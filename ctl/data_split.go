package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strconv"
	"time"

	"missingos/srv/dcpb"
)

func dataSplitCommand() *Command {
	return &Command{
		Noun: "data", Verb: "split", Args: "SLOT FILES",
		Short: "give the oldest files of a slot of /dc/data to a new slot",
		Long: "Makes a slot of the oldest FILES files and directories of SLOT, and prints its number. A file counts " +
			"once more for each 16 MiB. The new slot is in the same group, until `dcctl data move` moves it. " +
			"Inode numbers do not change, and the files stay in use. The new slot gets fewer files if the command " +
			"is interrupted, and may if SLOT has itself come from a split. A split cannot be undone. The planner " +
			"splits large slots automatically; see `dcctl data planner`.",
		Example: "dcctl data move $(dcctl data split 0 1000000) data/1",
		Flags: func(fs *flag.FlagSet) any {
			return fs.Duration("timeout", time.Hour, "time limit for the split")
		},
		Run: runDataSplit,
	}
}

func runDataSplit(ctx context.Context, env *Env, opts any, args []string) error {
	if len(args) != 2 {
		return usagef("data split takes a slot and a number of files")
	}
	slot, slotErr := strconv.ParseUint(args[0], 10, 16)
	files, filesErr := strconv.ParseInt(args[1], 10, 64)
	if slotErr != nil || filesErr != nil || files < 1 {
		return usagef("SLOT must be a number from dcctl data slots, and FILES a number above 0")
	}
	ctx, cancel := context.WithTimeout(ctx, *opts.(*time.Duration))
	defer cancel()
	var out *dcpb.DataSplitReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		out, err = splitSlot(ctx, env, c, uint32(slot), files)
		return err
	})
	if err != nil {
		return err
	}
	if env.JSON {
		return writeJSON(env, out)
	}
	_, err = fmt.Fprintln(env.Stdout, out.Slot)
	return err
}

// splitSlot shows the progress of a split, and returns its last report.
func splitSlot(
	ctx context.Context, env *Env, c dcpb.AdminClient, slot uint32, files int64,
) (last *dcpb.DataSplitReply, err error) {
	stream, err := c.DataSplit(ctx, &dcpb.DataSplitRequest{Header: &dcpb.Header{}, Slot: slot, Weight: files})
	if err != nil {
		return nil, err
	}
	progress := newProgressLine(env)
	defer progress.clear()
	for {
		report, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return last, nil
		} else if err != nil {
			return nil, err
		}
		last = report
		progress.show(int(last.Weight), int(files), "files")
	}
}
