package ctl

import (
	"context"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"missingos/srv/dc/retry"
	"missingos/srv/dc/units"
	"missingos/srv/dcpb"
	"missingos/srv/doctor"
)

// blockCountWait is how long `dcctl data status` waits for a new count.
const blockCountWait = 3 * time.Second

func dataCommands() []*Command {
	return endingWithin(printGrace, append([]*Command{
		{
			Noun: "data", Verb: "status",
			Short: "show the health of the blocks of /dc/data, and repairs in progress",
			Long: "Shows how many good copies the blocks have, the repair queue with its rate and remaining " +
				"time, and what each node stores. The leader of the data group counts the blocks once an hour, and " +
				"whenever a node joins, dies, drains or returns; `counted` says when it last did. If blocks have " +
				"changed since, the command waits up to 3 s for a new count, and otherwise says `out of date`. " +
				"For each erasure code it shows the progress, the space saved, and how many further losses the " +
				"blocks survive. For automatic rebalancing see `dcctl data planner`.",
			Example: "dcctl data status\nwatch dcctl data status",
			Exits: ", 3 some blocks have too few copies or pieces, or a restore is unfinished, " +
				"4 some blocks cannot be read from the nodes that are up, 5 the blocks have not been counted yet",
			Run: runDataStatus,
		},
		dataCheckCommand(), dataRollbackCommand(), dataWarmCommand(),
	}, dataGroupCommands()...)...)
}

func runDataStatus(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("data status takes no arguments")
	}
	var st *dcpb.DataCareReply
	var groups []*dcpb.AdminGroup
	var restoring bool
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		cluster, _ := c.Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}}) // the next call fails likewise
		if f, unfinished := doctor.JudgeRestore(cluster); unfinished {
			fmt.Fprintf(env.Stderr, "dcctl: warning: %s. %s\n", f.Text, f.Advice)
			restoring = true
		}
		groups = cluster.GetGroups()
		st, err = awaitBlockCount(ctx, env, c)
		return err
	})
	if err != nil {
		return err
	}
	if env.JSON {
		err = writeJSON(env, st)
	} else {
		err = writeDataStatus(env.Stdout, st, groups)
	}
	switch {
	case err != nil:
		return err
	case st.Lost > 0:
		return exitError(4)
	case few(st) > 0 || restoring:
		return exitError(3)
	case !hasCount(st):
		return exitError(5)
	}
	return nil
}

// awaitBlockCount asks until the count is that of the present, for up to blockCountWait. Asking
// makes the leaders count, unless that takes them long.
func awaitBlockCount(ctx context.Context, env *Env, c dcpb.AdminClient) (*dcpb.DataCareReply, error) {
	defer env.showLine("")
	request := &dcpb.AdminDataStatusRequest{Header: &dcpb.Header{}}
	st, err := c.DataStatus(ctx, request)
	for end := time.Now().Add(blockCountWait); err == nil && (st.Outdated || st.CountedMs == 0); {
		if time.Now().After(end) || !retry.Sleep(ctx, blockCountWait/10) {
			break
		}
		env.showLine("counting the blocks...")
		st, err = c.DataStatus(ctx, request)
	}
	return st, err
}

// hasCount is false also for an old count of no blocks, which says nothing about those that there are now.
func hasCount(st *dcpb.DataCareReply) bool {
	return st.CountedMs != 0 && (st.Blocks > 0 || !st.Outdated)
}

// few counts the blocks with fewer copies or pieces than they should have.
func few(st *dcpb.DataCareReply) uint64 {
	n := doctor.LackingPieces(st.Codes...)
	for _, c := range st.Copies {
		n += c.Few(st.Wanted)
	}
	return n
}

func writeDataStatus(w io.Writer, st *dcpb.DataCareReply, groups []*dcpb.AdminGroup) error {
	t := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	ago, size := max(time.Since(time.UnixMilli(st.CountedMs)).Round(time.Second), 0), sizeText(float64(st.Bytes))
	switch {
	case !hasCount(st):
		fmt.Fprintln(t, "blocks\tbeing counted")
	case st.Outdated:
		fmt.Fprintf(t, "blocks\tout of date; there were %d, %s, counted %s ago\n", st.Blocks, size, ago)
	default:
		fmt.Fprintf(t, "blocks\t%d, %s, counted %s ago\n", st.Blocks, size, ago)
	}
	// What is wrong in the groups that have counted is told while others have not.
	for _, c := range st.Copies {
		if few := c.Few(st.Wanted); few == c.Blocks {
			fmt.Fprintf(t, "with %d copies\t%d, too few\n", c.Copies, c.Blocks)
		} else if few > 0 {
			fmt.Fprintf(t, "with %d copies\t%d, too few for %d\n", c.Copies, c.Blocks, few)
		} else if hasCount(st) {
			fmt.Fprintf(t, "with %d copies\t%d\n", c.Copies, c.Blocks)
		}
	}
	if st.Short > 0 {
		fmt.Fprintf(t, "wait for a node\t%d: every node that is up is full or already has a copy\n", st.Short)
	}
	if st.Lost > 0 {
		fmt.Fprintf(t, "no copy up\t%d, such as %s\n", st.Lost, st.LostBlocks[0])
	}
	doing := st.Doing
	if doing == "" {
		doing = "nothing to do"
	}
	fmt.Fprintf(t, "doing\t%s\n", doing)
	if st.Queued+st.Moving > 0 {
		fmt.Fprintf(t, "queued\t%d blocks, %s, %d under way\n", st.Queued, sizeText(float64(st.QueuedBytes)), st.Moving)
		left := float64(max(st.LeftBytes, st.QueuedBytes))
		if st.LeftBytes > st.QueuedBytes {
			fmt.Fprintf(t, "to copy\tabout %s in all\n", sizeText(left))
		}
		if st.Rate > 0 {
			const longest = 1e9 // seconds; a Duration holds little more
			fmt.Fprintf(t, "rate\t%s/s, about %s left\n", sizeText(st.Rate),
				time.Duration(min(left/st.Rate, longest)*float64(time.Second)).Round(time.Second))
		}
	}
	if st.StalledMs > 0 {
		fmt.Fprintf(t, "no progress\tfor %s\n", time.Duration(st.StalledMs/1000)*time.Second)
	}
	fmt.Fprintf(t, "copied\t%d blocks, %s, %d failed\n", st.Done, sizeText(float64(st.DoneBytes)), st.Failed)
	if st.LastError != "" {
		fmt.Fprintf(t, "last error\t%s\n", st.LastError)
	}
	if st.Planner != nil {
		writePlanner(t, st.Planner)
	}
	writeCodes(t, st, groups)
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(w)
	t = tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tSTATE\tBLOCKS\tUSED\tFREE")
	for _, s := range st.Stores {
		if !s.Known {
			fmt.Fprintf(t, "%s\t%s\t-\t-\t-\n", s.Name, s.State)
			continue
		}
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\n", s.Name, s.State, s.Blocks, sizeText(float64(s.Used)), sizeText(float64(s.Free)))
	}
	return t.Flush()
}

// sizeText writes bytes for people.
func sizeText(n float64) string {
	n, unit := units.Scale(n)
	return fmt.Sprintf("%.4g %s", n, unit)
}
