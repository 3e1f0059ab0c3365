package ctl

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/noderef"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

func nodeCommands() []*Command {
	return []*Command{
		{
			Noun: "node", Verb: "ls", Short: "list the nodes", Long: "With plain tools: ls /dc/nodes; cat /dc/nodes/*/status",
			Example: "dcctl node ls", Run: runNodeLs,
		},
		nodeTokenCommand(),
		nodeTokensCommand(),
		nodeRevokeCommand(),
		emptyCommand("drain", "move a node's tasks, leaderships and replicas to other nodes",
			"Leaderships move at once. Replicas move one by one, as long as other nodes can take them, and tasks "+
				"move as their jobs allow. Blocks of /dc/data are copied to other nodes before they are deleted; "+
				"`dcctl data status` shows the progress. Local volumes cannot move: the drain waits until "+
				"`dcctl volume rm` has removed them.\nThe command shows what is left and returns when the node "+
				"is empty. Interrupting it does not stop the drain; `dcctl node undrain` does.",
			&dcpb.AdminDrainRequest{Drain: true}),
		{
			Noun: "node", Verb: "undrain", Args: "NODE",
			Short: "cancel a drain or a decommission, so that the node gets work again",
			Long:  "With plain tools: echo undrain > /dc/nodes/NODE/ctl", Example: "dcctl node undrain third",
			Run: func(ctx context.Context, env *Env, _ any, args []string) error {
				if len(args) != 1 {
					return usagef("node undrain needs one node")
				}
				return mark(ctx, env, args[0], &dcpb.AdminDrainRequest{})
			},
		},
		emptyCommand("decommission", "drain a node, and remove it when it is empty",
			"Drains the node, and removes it permanently when it holds no replicas and no blocks. This is refused "+
				"if too few nodes would remain for the replicas of some group, or for the pieces of coded blocks. "+
				"`dcctl data status` shows the progress of the blocks. To remove a node that has died, use "+
				"`dcctl node rm`.",
			&dcpb.AdminDrainRequest{Drain: true, Decommission: true}),
		nodeRemoveCommand(),
	}
}

// emptyEvery is how often drain and decommission look what is left.
const emptyEvery = 500 * time.Millisecond

// emptyCommand is drain or decommission: it sets the mark and waits until the node is empty, or removed.
func emptyCommand(verb, short, long string, req *dcpb.AdminDrainRequest) *Command {
	type opts struct {
		noWait  bool
		timeout time.Duration
	}
	return &Command{
		Noun: "node", Verb: verb, Args: "NODE", Short: short,
		Long:    long + "\nWith plain tools: echo " + verb + " > /dc/nodes/NODE/ctl; grep left /dc/nodes/NODE/status",
		Example: "dcctl node " + verb + " third",
		Exits:   ", 3 the node is not empty after --timeout (the output says what is left; the drain continues)",
		Flags: func(fs *flag.FlagSet) any {
			o := &opts{}
			fs.BoolVar(&o.noWait, "no-wait", false, "start the drain and return at once")
			fs.DurationVar(&o.timeout, "timeout", 0, "how long to wait (default: no limit)")
			return o
		},
		Run: func(ctx context.Context, env *Env, o any, args []string) error {
			if len(args) != 1 {
				return usagef("node %s needs one node", verb)
			}
			opts := o.(*opts)
			if opts.timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, opts.timeout)
				defer cancel()
			}
			if err := mark(ctx, env, args[0], req); err != nil || opts.noWait {
				return err
			}
			return waitEmpty(ctx, env, args[0], req.Decommission)
		},
	}
}

func mark(ctx context.Context, env *Env, node string, req *dcpb.AdminDrainRequest) error {
	return env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
		_, err := c.Drain(ctx, &dcpb.AdminDrainRequest{Header: &dcpb.Header{}, Node: node, Drain: req.Drain, Decommission: req.Decommission})
		return err
	})
}

// waitEmpty tells on standard error, at each change, what is left on a node, until nothing is.
func waitEmpty(ctx context.Context, env *Env, name string, decommission bool) error {
	var left []string
	var stuck stuckPieces
	told := ""
	for {
		st, err := status(ctx, env)
		if err == nil && !st.Stale {
			n, err := findNode(st, name)
			switch {
			case err != nil:
				return err
			case n.State == "removed":
				if !decommission {
					return fmt.Errorf("node %s has been removed", name)
				}
				return nil
			case !n.Drain:
				return fmt.Errorf("node %s: the drain was cancelled", name)
			case n.Replicas == 0 && n.Leaders == 0 && n.Blocks == 0 && n.LocalVolumes == 0 && !decommission &&
				!groupsOn(st, n.Id):
				return nil
			}
			left = n.Waits
			now := fmt.Sprintf("%s: leads %d groups, %d replicas, %d blocks left", n.Name, n.Leaders, n.Replicas, n.Blocks)
			if n.LocalVolumes > 0 {
				now += fmt.Sprintf("; %d local volumes cannot move: see `dcctl volume ls` and `dcctl volume rm`",
					n.LocalVolumes)
			}
			if now != told {
				fmt.Fprintln(env.Stderr, "dcctl:", now)
				told = now
			}
			stuck.update(ctx, env, n.Blocks)
		}
		if !retry.Sleep(ctx, emptyEvery) {
			left = append(left, reasonsFor(st, name)...)
			for l := range strings.Lines(stuck.reasons) {
				left = append(left, strings.TrimSuffix(l, "\n"))
			}
			for _, l := range left {
				_ = printLine(env, l, textJSON{l}) // the status says that the wait has failed
			}
			return exitError(3)
		}
	}
}

func findNode(st *dcpb.AdminStatusReply, ref string) (*dcpb.AdminNode, error) {
	return noderef.Find(ref, st.GetNodes(), func(n *dcpb.AdminNode) noderef.Node {
		return noderef.Node{ID: dc.NodeID(n.Id), Name: n.Name, Removed: n.State == "removed"}
	})
}

// nodeWithID returns nil if there is none.
func nodeWithID(st *dcpb.AdminStatusReply, id uint64) *dcpb.AdminNode {
	n, _ := findNode(st, noderef.ID(dc.NodeID(id)))
	return n
}

// groupsOn tells whether a group still counts a node among its members.
func groupsOn(st *dcpb.AdminStatusReply, id uint64) bool {
	for _, g := range st.Groups {
		for _, r := range g.Replicas {
			if r.Node == id {
				return true
			}
		}
	}
	return false
}

// reasonsFor collects what groups say of a node by name.
func reasonsFor(st *dcpb.AdminStatusReply, name string) []string {
	n, err := findNode(st, name)
	if err != nil {
		return nil
	}
	var all []string
	for _, g := range st.Groups {
		for _, r := range g.Reasons {
			if strings.HasPrefix(r, n.Name+" ") {
				all = append(all, "group "+g.Name+": "+r)
			}
		}
	}
	return all
}

func runNodeLs(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("node ls takes no arguments")
	}
	st, err := status(ctx, env)
	if err != nil {
		return err
	}
	st.Groups = nil
	if env.JSON {
		return writeJSON(env, st)
	}
	t := tabwriter.NewWriter(env.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tID\tADDRESS\tSTATE\tREPLICAS\tLEADERS\tBLOCKS\tLABELS")
	for _, n := range st.Nodes {
		state := n.State
		if n.Decommission && state != "removed" {
			state += ", to be removed"
		}
		fmt.Fprintf(t, "%s\tn%d\t%s\t%s\t%d\t%d\t%d\t%s\n", n.Name, n.Id, n.Address, state, n.Replicas, n.Leaders,
			n.Blocks, nodeLabels(n))
	}
	return t.Flush()
}
