package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// removalStall is how long `node rm` waits while the reason for waiting does not change.
const removalStall = 30 * time.Second

func nodeRemoveCommand() *Command {
	return &Command{
		Noun: "node", Verb: "rm", Args: "NODE",
		Short: "remove a node from the cluster permanently",
		Long: "The node's replicas and blocks are recreated on other nodes, and its certificate is refused from now " +
			"on. To bring the machine back, empty its data directory and join it again.\n" +
			"The command is refused if a group would lose its majority, or if the node has the last copy of a block " +
			"or a local volume, or if it is up and too few nodes would remain for the pieces of coded blocks. " +
			"One of the last two full members is first drained of its replicas; if you interrupt " +
			"that, `dcctl node undrain` gives them back.\n" +
			"NODE is a name or an id. If it is the name of one node and the id of another, write name=NODE or " +
			"id=NODE.\nWith plain tools: echo rm > /dc/nodes/NODE/ctl",
		Example: "dcctl node rm third",
		Flags: func(fs *flag.FlagSet) any {
			return fs.Bool("force", false, "remove it at once, even if that loses data or stops the cluster")
		},
		Run: runNodeRemove,
	}
}

func runNodeRemove(ctx context.Context, env *Env, force any, args []string) error {
	if len(args) != 1 {
		return usagef("node rm needs one node")
	}
	req := &dcpb.AdminRemoveRequest{Header: &dcpb.Header{}, Node: args[0], Force: *force.(*bool)}
	env.showLine("checking whether the cluster can do without " + req.Node)
	defer env.showLine("")
	for reason, since := "", time.Now(); ; {
		err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
			_, err := c.Remove(ctx, req)
			return err
		})
		switch {
		case !errors.Is(err, dc.Again):
			return err
		case err.Error() != reason:
			reason, since = err.Error(), time.Now()
			env.showLine(reason)
		case time.Since(since) > removalStall:
			return fmt.Errorf("%w; the node is not removed, so try again later", err)
		}
	}
}
