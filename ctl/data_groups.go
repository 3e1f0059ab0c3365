package ctl

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"missingos/srv/dcpb"
)

type spreadOptions struct {
	groups  uint
	dirs    string
	timeout time.Duration
}

func dataGroupCommands() []*Command {
	return []*Command{
		{
			Noun: "data", Verb: "groups",
			Short: "list the groups that hold the metadata of /dc/data",
			Long: "Prints one line for each group: its files, their bytes, LOANS, its load in calls per second " +
				"over 15 s, and the slot that is moving out of it. LOANS counts inodes that are reserved for a " +
				"change in another group; they stay for more than a few seconds only while that group has no " +
				"leader. `dcctl status` shows which nodes hold the groups.",
			Example: "dcctl data groups",
			Run: func(ctx context.Context, env *Env, _ any, args []string) error {
				return showDataGroups(ctx, env, args, &dcpb.AdminDataGroupsRequest{})
			},
		},
		{
			Noun: "data", Verb: "slots",
			Short: "list the slots of /dc/data that hold files, and their groups",
			Long: "A slot is a set of inode numbers, and the unit that moves between groups. A file stays in " +
				"the slot of the directory in which it was created, until `dcctl data split` gives it to a new one. " +
				"Slots from 2048 on come from splits; otherwise a file's slot is its inode number divided by 2^52. " +
				"Prints one line for each slot: its group, its files (counted up to 100,000, then marked with +) " +
				"and its load in calls per second.",
			Example: "dcctl data slots\necho $(( $(stat -c %i /dc/data/home) >> 52 ))",
			Run: func(ctx context.Context, env *Env, _ any, args []string) error {
				return showDataGroups(ctx, env, args, &dcpb.AdminDataGroupsRequest{Slots: true})
			},
		},
		{
			Noun: "data", Verb: "spread", Short: "spread new directories of /dc/data over several groups",
			Long: "One group is limited by one leader and three drives. This command creates more groups and " +
				"spreads new directories over them, with everything that is created in them. --dirs chooses which " +
				"directories: `top` (the first two levels, and those whose parent has 512 subdirectories), `all` " +
				"or `none`. Existing files stay where they are; see `dcctl data move` and `dcctl data split`.\n" +
				"A change that spans two groups is still atomic, but takes three Raft commands instead of one. The " +
				"number of groups never shrinks. From six nodes on, the planner spreads directories automatically; " +
				"see `dcctl data planner`.",
			Example: "dcctl data spread\ndcctl data spread --groups 5\ndcctl data spread --dirs none",
			Flags: func(fs *flag.FlagSet) any {
				o := &spreadOptions{}
				fs.UintVar(&o.groups, "groups", 0,
					"number of groups, at most one per node (default: unchanged; on first use, one per node)")
				fs.StringVar(&o.dirs, "dirs", "",
					"which new directories to spread: top, all or none (default: unchanged; on first use, top)")
				fs.DurationVar(&o.timeout, "timeout", 2*time.Minute, "how long to wait for new groups")
				return o
			},
			Run: func(ctx context.Context, env *Env, opts any, args []string) error {
				o := opts.(*spreadOptions)
				ctx, cancel := context.WithTimeout(ctx, o.timeout)
				defer cancel()
				return showDataGroups(ctx, env, args, &dcpb.AdminDataGroupsRequest{Spread: true, Groups: uint32(min(o.groups, 1<<16)), Dirs: o.dirs})
			},
		},
		{
			Noun: "data", Verb: "move", Args: "SLOT GROUP",
			Short: "move a slot of /dc/data to another group while it is in use",
			Long: "Copies the slot's names and inodes; blocks stay where they are. Calls on the slot wait " +
				"briefly at the end. The command returns when the new group serves the slot. If it is interrupted, " +
				"the slot is complete in one of the two groups. The planner may move the slot again unless it is " +
				"turned off.",
			Example: "dcctl data move 65 data/2",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Duration("timeout", time.Hour, "time limit for the move")
			},
			Run: runDataMove,
		},
		dataSplitCommand(),
		dataPlannerCommand(),
	}
}

func showDataGroups(ctx context.Context, env *Env, args []string, q *dcpb.AdminDataGroupsRequest) error {
	if len(args) > 0 {
		return usagef("this command takes no arguments")
	}
	q.Header = &dcpb.Header{}
	var out *dcpb.AdminDataGroupsReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		out, err = c.DataGroups(ctx, q)
		return err
	})
	if err != nil {
		return err
	}
	if env.JSON {
		return writeJSON(env, out)
	}
	w := tabwriter.NewWriter(env.Stdout, 0, 0, 2, ' ', 0)
	if q.Slots {
		fmt.Fprintln(w, "SLOT\tGROUP\tFILES\tLOAD")
		for i, g := range out.Groups {
			for _, s := range g.Slots {
				more := ""
				if s.More {
					more = "+"
				}
				fmt.Fprintf(w, "%d\tdata/%d\t%d%s\t%.0f\n", s.Slot, i, s.Inodes, more, s.Load)
			}
		}
		return w.Flush()
	}
	fmt.Fprintln(w, "GROUP\tFILES\tBYTES\tLOANS\tSPREADS\tLOAD\tMOVING")
	for i, g := range out.Groups {
		fmt.Fprintf(w, "data/%d\t%d\t%d\t%d\t%s\t%.0f\t%s\n", i, g.Inodes, g.Used, g.Loans, cmp.Or(g.Dirs, "none"), g.Load, cmp.Or(g.Moving, "-"))
	}
	return w.Flush()
}

func runDataMove(ctx context.Context, env *Env, opts any, args []string) error {
	if len(args) != 2 {
		return usagef("data move takes a slot and a group")
	}
	slot, slotErr := strconv.ParseUint(args[0], 10, 16)
	to, toErr := strconv.ParseUint(strings.TrimPrefix(args[1], "data/"), 10, 16)
	if slotErr != nil || toErr != nil {
		return usagef("SLOT must be a number and GROUP a name such as data/1; see dcctl data slots")
	}
	ctx, cancel := context.WithTimeout(ctx, *opts.(*time.Duration))
	defer cancel()
	return env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
		_, err := c.DataMove(ctx, &dcpb.DataMoveRequest{Header: &dcpb.Header{}, Slot: uint32(slot), To: uint32(to)})
		return err
	})
}
