package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	restartPoll = 100 * time.Millisecond
	// firstHealthTimeout is long enough for a node that an interrupted command has restarted to come back.
	firstHealthTimeout = 20 * time.Second
	// restartQuiet is how long a wait lasts before its reason is shown.
	restartQuiet = 3 * time.Second
)

type restartOptions struct {
	rolling, force bool
	timeout        time.Duration
}

func restartCommands() []*Command {
	return []*Command{{
		Noun: "node", Verb: "restart", Args: "NODE | --rolling",
		Short: "restart one node's daemon, or all of them one by one, with the binary that is installed now",
		Long: "A daemon checks that the installed dcd starts with its flags, hands over its leaderships, and runs " +
			"that binary in the same process. Tasks, open files and locks stay; calls on its mount wait.\n" +
			"Before each node the command waits until all other nodes are up and all their replicas are up to " +
			"date, and after it until the node has caught up. It stops with the reason if that does not happen. " +
			"The node that answers the command is restarted last. It is safe to interrupt and to run again.\n" +
			"Before the first node it also waits for the repair of coded blocks that have no piece to spare.\n" +
			"A daemon of 0.11 cannot be asked to restart, and --rolling is refused while a node runs 0.14 or earlier.",
		Example: "dcctl node restart --rolling\ndcctl node restart third",
		Flags: func(fs *flag.FlagSet) any {
			o := &restartOptions{}
			fs.BoolVar(&o.rolling, "rolling", false, "restart all nodes, one at a time")
			fs.BoolVar(&o.force, "force", false, "restart NODE even if others are down; do not wait for it")
			fs.DurationVar(&o.timeout, "timeout", 5*time.Minute, "how long to wait for each node")
			return o
		},
		Run: runRestart,
	}}
}

// A restart is one run of the command.
type restart struct {
	restartOptions
	env    *Env
	daemon pinnedDaemon
}

type restarted struct {
	Node    string  `json:"node"`
	Before  string  `json:"version_before"`
	Version string  `json:"version"`
	Seconds float64 `json:"seconds"`
}

func runRestart(ctx context.Context, env *Env, opts any, args []string) (err error) {
	r := &restart{restartOptions: *opts.(*restartOptions), env: env}
	switch {
	case r.rolling == (len(args) > 0) || len(args) > 1:
		return usagef("node restart needs one node, or --rolling")
	case r.rolling && r.force:
		return usagef("--force is for one node, not for --rolling")
	case r.timeout <= 0:
		return usagef("--timeout must be positive")
	}
	if r.daemon, err = env.pinDaemon(ctx); err != nil {
		return err
	}
	nodes, err := r.plan(ctx, args)
	if err != nil {
		return err
	}
	done := []restarted{}
	if env.JSON {
		defer func() { _ = json.NewEncoder(env.Stdout).Encode(map[string][]restarted{"restarted": done}) }()
	}
	for i, n := range nodes {
		fmt.Fprintf(env.Stderr, "dcctl: restarting %s (%d of %d)\n", n.Name, i+1, len(nodes))
		one, err := r.node(ctx, n)
		if err != nil {
			return fmt.Errorf("stopped at node %s, after %d of %d: %w", n.Name, i, len(nodes), err)
		}
		if done = append(done, one); !env.JSON {
			fmt.Fprintf(env.Stdout, "%s is back and runs %s (%.1fs)\n", one.Node, one.Version, one.Seconds)
		}
	}
	return nil
}

// plan lists the nodes to restart, in order, once the cluster is healthy.
func (r *restart) plan(ctx context.Context, args []string) ([]*dcpb.AdminNode, error) {
	st, err := r.daemon.status(ctx)
	if err != nil {
		return nil, err
	}
	if how := whyNotRolling(st); r.rolling && how != "" {
		return nil, fmt.Errorf("nothing was restarted: %s", how)
	}
	nodes := memberNodes(st)
	own := slices.IndexFunc(nodes, func(n *dcpb.AdminNode) bool { return n.Name == r.daemon.name })
	if own < 0 {
		return nil, fmt.Errorf("node %s is not a member of the cluster", r.daemon.name)
	}
	_, err = r.describe(ctx, nodes[own])
	ownIsOld := errors.Is(err, dc.Unsupported)
	if err != nil && !ownIsOld {
		return nil, err
	}
	switch ownNode := nodes[own : own+1]; {
	case !r.rolling:
		n, err := findNode(st, args[0])
		if errors.Is(err, dc.Invalid) {
			return nil, err
		}
		if n == nil || n.State == "removed" {
			return nil, fmt.Errorf("there is no node %q (see `dcctl node ls`)", args[0])
		}
		if ownIsOld && n != nodes[own] {
			return nil, fmt.Errorf("the daemon of this machine runs %s and cannot pass the request on: "+
				"run the command on an upgraded node", nodes[own].Version)
		}
		nodes = []*dcpb.AdminNode{n}
	default:
		nodes = slices.Concat(nodes[:own], nodes[own+1:], ownNode)
	}
	if r.force {
		return nodes, nil
	}
	except := nodes[0].Id
	if r.rolling {
		except = 0
	}
	if st, err = r.awaitHealth(ctx, min(r.timeout, firstHealthTimeout), except); err != nil {
		return nil, fmt.Errorf("nothing was restarted, because the cluster is not healthy: %w", err)
	}
	if err := r.awaitPieces(ctx); err != nil {
		return nil, fmt.Errorf("nothing was restarted: %w", err)
	}
	if slices.ContainsFunc(st.Groups, func(g *dcpb.AdminGroup) bool { return len(g.Replicas) < 3 }) {
		fmt.Fprintln(r.env.Stderr, "dcctl: with fewer than three replicas, requests wait while a node restarts")
	}
	return nodes, nil
}

// node restarts one node and waits until the cluster can do without the next.
func (r *restart) node(ctx context.Context, n *dcpb.AdminNode) (restarted, error) {
	began := time.Now()
	before, err := r.describe(ctx, n)
	switch old := before.GetRun() == 0; {
	case err != nil && !errors.Is(err, dc.Unsupported):
		return restarted{}, fmt.Errorf("it does not answer; start its dcd on its machine: %w", err)
	case old:
		return restarted{}, fmt.Errorf("%s runs %s, which cannot be asked to restart: on its machine, run "+
			"`systemctl restart dcd`, or stop dcd with SIGTERM and start it again", n.Name, n.Version)
	}
	if err := r.await(ctx, r.timeout, func() (string, error) { return r.step(ctx, n, before.GetRun()) }); err != nil {
		return restarted{}, err
	}
	back := &recovery{node: n.Id, alone: !r.rolling}
	var st *dcpb.AdminStatusReply
	err = r.await(ctx, r.timeout, func() (reason string, err error) {
		if st, err = r.daemon.status(ctx); err != nil {
			return "the daemon of this machine does not answer", nil
		}
		if r.force { // the cluster may have no quorum to catch up with
			return "", nil
		}
		return back.waitsFor(st), nil
	})
	if err != nil {
		return restarted{}, err
	}
	now := nodeWithID(st, n.Id)
	return restarted{
		n.Name, n.Version, now.GetVersion(),
		time.Since(began).Round(100 * time.Millisecond).Seconds(),
	}, nil
}

// step asks the daemon of a run to restart, if that still runs, and says what is missing until another run is ready.
func (r *restart) step(ctx context.Context, n *dcpb.AdminNode, run uint64) (reason string, err error) {
	now, err := r.describe(ctx, n)
	switch {
	case err != nil && !errors.Is(err, dc.Unsupported):
		return n.Name + " is not back yet", nil
	case now.GetRun() != run && now.GetNotReady() != "" && !r.force:
		return n.Name + " " + now.NotReady, nil
	case now.GetRun() != run:
		return "", nil
	}
	err = r.daemon.call(ctx, adminTimeout, func(ctx context.Context, cc *grpc.ClientConn) error {
		_, err := dcpb.NewUpgradeClient(cc).Restart(ctx,
			&dcpb.DaemonRestartRequest{Header: &dcpb.Header{}, Node: n.Id, Run: run, Force: r.force})
		return err
	})
	switch {
	case errors.Is(err, dc.Busy):
		return err.Error(), nil
	case errors.Is(err, dc.Invalid), errors.Is(err, dc.Denied):
		return "", err
	}
	return n.Name + " is stopping", nil // the daemon may stop before its answer is sent
}

// describe fails with dc.Unsupported if the daemon of this machine is of 0.11.
func (r *restart) describe(ctx context.Context, n *dcpb.AdminNode) (reply *dcpb.DaemonDescribeReply, err error) {
	err = r.daemon.call(ctx, adminTimeout, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		reply, err = dcpb.NewUpgradeClient(cc).Describe(ctx,
			&dcpb.DaemonDescribeRequest{Header: &dcpb.Header{}, Node: n.Id})
		return err
	})
	return reply, err
}

func (r *restart) awaitHealth(
	ctx context.Context, timeout time.Duration, except uint64,
) (st *dcpb.AdminStatusReply, err error) {
	err = r.await(ctx, timeout, func() (reason string, err error) {
		if st, err = r.daemon.status(ctx); err != nil {
			return "the daemon of this machine does not answer", nil
		}
		return unhealthy(st, except), nil
	})
	return st, err
}

// await calls check until it fails or has no reason to wait. After the timeout, the last reason is the error.
func (r *restart) await(ctx context.Context, timeout time.Duration, check func() (reason string, err error)) error {
	began, shown, shownAt := time.Now(), "", time.Now()
	for {
		reason, err := check()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil || reason == "":
			return err
		case time.Since(began) > timeout:
			return fmt.Errorf("%s (waited %s)", reason, timeout)
		case reason != shown && time.Since(shownAt) > restartQuiet:
			fmt.Fprintln(r.env.Stderr, "dcctl: waiting:", reason)
			shown, shownAt = reason, time.Now()
		}
		retry.Sleep(ctx, restartPoll)
	}
}
