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
		Noun: "data", Verb: "planner", Args: "[on|off]", Short: "what is done by itself about groups and slots of /dc/data; turn that off or on",
		Long: "The planner spreads new directories over one group for every three nodes, so from six nodes on; that cannot be undone. Where there are several groups it moves slots,\n" +
			"one at a time, from those that have been busy for a minute, or are large, to those that are not. While it is off only `dcctl data spread` and `move` do such\n" +
			"things; a change that is under way is called off, unless it has been decided. It is on in a new cluster, and off in one that was made before 0.9.0.",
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
		return usagef("data planner takes on, off or nothing")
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
