package ctl

import (
	"context"
	"fmt"
	"io"
	"text/tabwriter"

	"missingos/srv/dcpb"
)

func dataPlannerCommand() *Command {
	return &Command{
		Noun: "data", Verb: "planner", Args: "[on|off]",
		Short: "show automatic rebalancing of /dc/data, or turn it on or off",
		Long: "The planner creates one data group for every three nodes, or for every 16 million files if that " +
			"makes more, and spreads new directories over them. That cannot be undone. When there are several " +
			"groups, it moves slots one at a time from groups that are large, or have been busy for a minute, to " +
			"other groups. It splits a slot that is too large to move.\n" +
			"While the planner is off, only `dcctl data spread`, `split` and `move` make such changes. " +
			"Turning it off cancels a move that has not been committed yet. It is on in a new cluster.",
		Example: "dcctl data planner\ndcctl data planner off",
		Run:     runDataPlanner,
	}
}

func runDataPlanner(ctx context.Context, env *Env, _ any, args []string) error {
	q := &dcpb.DataPlannerRequest{Header: &dcpb.Header{}}
	switch {
	case len(args) == 1 && (args[0] == "on" || args[0] == "off"):
		q.Off = new(args[0] == "off")
	case len(args) > 0:
		return usagef("data planner takes \"on\", \"off\" or no argument")
	}
	var out *dcpb.DataPlannerReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		out, err = c.DataPlanner(ctx, q)
		return err
	})
	if err != nil {
		return err
	}
	if env.JSON {
		return writeJSON(env, out)
	}
	t := tabwriter.NewWriter(env.Stdout, 0, 8, 2, ' ', 0)
	writePlanner(t, out)
	return t.Flush()
}

func writePlanner(t io.Writer, p *dcpb.DataPlannerReply) {
	state := "on, " + p.Doing
	if p.Off {
		state = "off"
	}
	fmt.Fprintf(t, "groups\t%d\nplanner\t%s\n", p.Groups, state)
	if p.Last != "" {
		fmt.Fprintf(t, "last planned\t%s\n", p.Last)
	}
}
