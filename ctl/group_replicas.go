package ctl

import (
	"context"
	"fmt"
	"slices"

	"missingos/srv/dcpb"
)

func groupReplicasCommand() *Command {
	return &Command{
		Noun: "group", Verb: "replicas", Args: "[3 | 5 | auto]",
		Short: "show or set the number of replicas of every group",
		Long: "With three replicas any one node may fail, and with five any two. The default, auto, means five from " +
			"nine full members on, and three again below seven. The meta group has five whenever there are five " +
			"nodes.\nThe command returns at once. `dcctl group ls` shows the progress, and `dcctl status` how many " +
			"failures the cluster survives now.",
		Example: "dcctl group replicas 5",
		Run:     runGroupReplicas,
	}
}

func runGroupReplicas(ctx context.Context, env *Env, _ any, args []string) error {
	req := &dcpb.ReplicasRequest{Header: &dcpb.Header{}}
	if len(args) > 0 {
		if req.Setting = args[0]; len(args) > 1 || !slices.Contains([]string{"3", "5", "auto"}, req.Setting) {
			return usagef("group replicas takes 3, 5 or auto")
		}
	}
	return env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
		r, err := c.Replicas(ctx, req)
		if err != nil {
			return err
		}
		if r.FullMembers < r.Replicas {
			fmt.Fprintf(env.Stderr, "dcctl: %d replicas need as many full members, and the cluster has %d\n",
				r.Replicas, r.FullMembers)
		}
		if env.JSON {
			return writeJSON(env, r)
		}
		_, err = fmt.Fprintf(env.Stdout, "replicas %d\nsetting %s\n", r.Replicas, r.Setting)
		return err
	})
}
