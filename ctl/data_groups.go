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
			Noun: "data", Verb: "groups", Short: "the groups that hold the names and inodes of /dc/data",
			Long: "One line a group: its files, their bytes, how many of its loans to changes in other groups are open (for more than a few seconds only while such a group\n" +
				"has no leader), its load in calls a second over 15 s, and the slot that is leaving it. `dcctl status` tells where the groups are.",
			Example: "dcctl data groups",
			Run: func(ctx context.Context, env *Env, _ any, args []string) error {
				return showDataGroups(ctx, env, args, &dcpb.AdminDataGroupsRequest{})
			},
		},
		{
			Noun: "data", Verb: "slots", Short: "the slots of /dc/data that have files, and their groups",
			Long: "A file is for ever in the slot of the directory that it was made in: its inode number divided by 2^52. One line a slot: its group, its files, which are\n" +
				"counted up to 100,000 (then with a +), and its load in calls a second.",
			Example: "dcctl data slots\necho $(( $(stat -c %i /dc/data/home) >> 52 ))",
			Run: func(ctx context.Context, env *Env, _ any, args []string) error {
				return showDataGroups(ctx, env, args, &dcpb.AdminDataGroupsRequest{Slots: true})
			},
		},
		{
			Noun: "data", Verb: "spread", Short: "spread new directories of /dc/data over several groups",
			Long: "One group is bounded by one leader and three disks. This makes more, and from then on new directories go to any of them, with all that is made in them: those of\n" +
				"the first two levels and those in a directory with 512 subdirectories (top), every one (all), or none. Files that there are stay; see `dcctl data move`.\n" +
				"Changes between groups are atomic like all others, and take three commands for one. Groups never become fewer.\n" +
				"From six nodes on the planner does this by itself, if it is on; see `dcctl data planner`.",
			Example: "dcctl data spread\ndcctl data spread --groups 5\ndcctl data spread --dirs none",
			Flags: func(fs *flag.FlagSet) any {
				o := &spreadOptions{}
				fs.UintVar(&o.groups, "groups", 0, "how many, at most one a node (default: as before, at first one a node unless --dirs is none)")
				fs.StringVar(&o.dirs, "dirs", "", "which new directories: top, all or none (default: as before, at first top)")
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
			Noun: "data", Verb: "move", Args: "SLOT GROUP", Short: "move a slot of /dc/data to another group, while it is used",
			Long: "Its names and inodes are copied; blocks stay where they are. Only at the end calls wait, for a moment. It returns when the group serves the slot. If it is\n" +
				"interrupted the slot is in one group or the other, whole. The planner may move it again, unless that is off.",
			Example: "dcctl data move 65 data/2",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Duration("timeout", time.Hour, "how long it may take")
			},
			Run: runDataMove,
		},
		dataPlannerCommand(),
	}
}

func showDataGroups(ctx context.Context, env *Env, args []string, q *dcpb.AdminDataGroupsRequest) error {
	if len(args) > 0 {
		return usagef("it takes no arguments")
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
		return usagef("a slot is a number and a group is like data/1; see dcctl data slots")
	}
	ctx, cancel := context.WithTimeout(ctx, *opts.(*time.Duration))
	defer cancel()
	return env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
		_, err := c.DataMove(ctx, &dcpb.DataMoveRequest{Header: &dcpb.Header{}, Slot: uint32(slot), To: uint32(to)})
		return err
	})
}
