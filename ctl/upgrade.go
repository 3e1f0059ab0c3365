package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

const (
	// finalizeTimeout is longer than the daemon's own, so that its answer arrives.
	finalizeTimeout = time.Minute
	// maxNamesShown bounds the nodes that one sentence names.
	maxNamesShown = 10
)

func upgradeCommands() []*Command {
	return []*Command{
		{
			Noun: "upgrade", Verb: "status",
			Short: "show the cluster's format version, each node's version, and the next step of an upgrade",
			Long: "The format version is the release whose formats the cluster writes. That release, and any later " +
				"one, can run on a node.\nWith plain tools: grep version /dc/nodes/*/status",
			Example: "dcctl upgrade status\ndcctl upgrade status --json | jq .finalized",
			Exits:   ", 3 no quorum (the last known state is shown)",
			Run:     runUpgradeStatus,
		},
		{
			Noun: "upgrade", Verb: "finalize",
			Short: "let the cluster write the formats of the new release; the old one cannot run afterwards",
			Long: "Until this command, features that need new formats are refused, and any node can go back to the " +
				"previous release. It cannot be undone. Every node must be up and run the new release. It is safe " +
				"to repeat, also after it was interrupted.",
			Example: "dcctl upgrade finalize",
			Run:     runFinalize,
		},
	}
}

type upgradeStatus struct {
	FormatVersion string        `json:"format_version"`
	Finalized     bool          `json:"finalized"`
	Stale         bool          `json:"stale"`
	Nodes         []upgradeNode `json:"nodes"`
	NextStep      string        `json:"next_step"`
}

type upgradeNode struct {
	Name    string `json:"name"`
	State   string `json:"state"`
	Version string `json:"version"`
}

func runUpgradeStatus(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("upgrade status takes no arguments")
	}
	st, err := status(ctx, env)
	if err != nil {
		return err
	}
	up := upgradeStatus{
		FormatVersion: cmp.Or(st.FormatVersion, "0.11.0"), Finalized: isFinalized(st),
		Stale: st.Stale, NextStep: upgradeNextStep(st),
	}
	for _, n := range memberNodes(st) {
		up.Nodes = append(up.Nodes, upgradeNode{n.Name, n.State, n.Version})
	}
	if env.JSON {
		err = json.NewEncoder(env.Stdout).Encode(up)
	} else {
		err = up.write(env)
	}
	if err == nil && st.Stale {
		fmt.Fprintln(env.Stderr, "dcctl: no quorum: this is the last state that node", st.Node, "knew")
		return exitError(3)
	}
	return err
}

func (up upgradeStatus) write(env *Env) error {
	state := "not finalized"
	if up.Finalized {
		state = "finalized"
	}
	t := tabwriter.NewWriter(env.Stdout, 0, 8, 2, ' ', 0)
	fmt.Fprintf(t, "format version %s, %s\n\nNODE\tSTATE\tVERSION\n", up.FormatVersion, state)
	for _, n := range up.Nodes {
		fmt.Fprintf(t, "%s\t%s\t%s\n", n.Name, n.State, cmp.Or(n.Version, "unknown"))
	}
	fmt.Fprintf(t, "\n%s\n", cmp.Or(up.NextStep, "There is nothing to do."))
	return t.Flush()
}

// memberNodes lists the nodes that are not removed.
func memberNodes(st *dcpb.AdminStatusReply) (members []*dcpb.AdminNode) {
	for _, n := range st.GetNodes() {
		if n.State != "removed" {
			members = append(members, n)
		}
	}
	return members
}

// isFinalized tells whether the cluster writes the formats of this release. st.Finalized is about the daemon's release.
func isFinalized(st *dcpb.AdminStatusReply) bool {
	return st.Finalized && dc.KnowsFormat(st.FormatVersion, dc.FormatVersion)
}

// nodesBefore names the members that run a release before v.
func nodesBefore(st *dcpb.AdminStatusReply, v dc.Version) (old []string) {
	for _, n := range memberNodes(st) {
		if !dc.KnowsFormat(n.Version, v) {
			old = append(old, n.Name+" runs "+n.Version)
		}
	}
	return old
}

// whyNotRolling says how to upgrade a cluster that has nodes which cannot run beside this release; "" if it has none.
func whyNotRolling(st *dcpb.AdminStatusReply) string {
	old := nodesBefore(st, dc.PreviousFormatVersion)
	if len(old) == 0 {
		return ""
	}
	return fmt.Sprintf("stop all nodes, install %s and start them; a rolling upgrade is possible only from %s, but %s",
		dc.FormatVersion, dc.PreviousFormatVersion, someNames(old))
}

// upgradeNextStep says what the operator has to do to finish an upgrade; "" if nothing.
func upgradeNextStep(st *dcpb.AdminStatusReply) string {
	if isFinalized(st) {
		return ""
	}
	if how := whyNotRolling(st); how != "" {
		return "Next: " + how + "."
	}
	var old, down []string
	for _, n := range memberNodes(st) {
		if !dc.KnowsFormat(n.Version, dc.FormatVersion) {
			old = append(old, n.Name)
		} else if n.State == "down" || n.State == "unknown" {
			down = append(down, n.Name)
		}
	}
	const finalize = "`dcctl upgrade finalize`"
	switch {
	case len(old) > 0:
		return fmt.Sprintf("Next: install %s on %s and restart dcd there, one node at a time. Then run %s.",
			dc.FormatVersion, someNames(old), finalize)
	case len(down) > 0:
		return fmt.Sprintf("Next: start %s. Then run %s.", someNames(down), finalize)
	}
	return fmt.Sprintf("Next: run %s. After that, %s cannot run again.", finalize, dc.PreviousFormatVersion)
}

func someNames(names []string) string {
	if more := len(names) - maxNamesShown; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamesShown], ", "), more)
	}
	return strings.Join(names, ", ")
}

func runFinalize(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("upgrade finalize takes no arguments")
	}
	daemon, err := env.pinDaemon(ctx)
	if err != nil {
		return err
	}
	// A daemon or a leader of 0.12 would finalize to its own format version, which cannot be undone either.
	if st, err := daemon.status(ctx); err == nil && !st.Stale && len(nodesBefore(st, dc.FormatVersion)) > 0 {
		return daemon.refuseFinalize(ctx)
	}
	slow := time.AfterFunc(time.Second, func() { fmt.Fprintln(env.Stderr, "dcctl: waiting for all nodes to answer") })
	var reply *dcpb.FinalizeReply
	err = daemon.call(ctx, finalizeTimeout, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		reply, err = dcpb.NewUpgradeClient(cc).Finalize(ctx, &dcpb.FinalizeRequest{Header: &dcpb.Header{}})
		return err
	})
	slow.Stop()
	if errors.Is(err, dc.Unsupported) || err == nil && !dc.KnowsFormat(reply.FormatVersion, dc.FormatVersion) {
		return daemon.refuseFinalize(ctx)
	}
	if err != nil {
		return err
	}
	if len(reply.NotTold) > 0 {
		fmt.Fprintf(env.Stderr, "dcctl: no answer from %s, which will learn it when back\n", someNames(reply.NotTold))
	}
	if env.JSON {
		return writeJSON(env, reply)
	}
	already := ""
	if reply.Already {
		already = "already "
	}
	_, err = fmt.Fprintf(env.Stdout, "%sfinalized: the cluster writes the formats of %s\n", already,
		reply.FormatVersion)
	return err
}

// refuseFinalize names the nodes that are too old.
func (d pinnedDaemon) refuseFinalize(ctx context.Context) error {
	st, _ := d.status(ctx) // without it, only this node is named
	old := nodesBefore(st, dc.FormatVersion)
	return fmt.Errorf("finalize: %s; install %s or later on every node and restart it first",
		cmp.Or(someNames(old), d.name+" runs an older version"), dc.FormatVersion)
}

// A pinnedDaemon is one daemon of this machine, which all calls of a command go to, also across its restart.
type pinnedDaemon struct{ socket, name string }

func (e *Env) pinDaemon(ctx context.Context) (pinnedDaemon, error) {
	first, err := status(ctx, e)
	if err != nil {
		return pinnedDaemon{}, err
	}
	for _, socket := range e.sockets() {
		d := pinnedDaemon{socket, first.Node}
		if st, err := d.status(ctx); err == nil && st.Node == d.name && st.Cluster == first.Cluster {
			return d, nil
		}
	}
	return pinnedDaemon{}, fmt.Errorf("node %s has stopped answering; try again", first.Node)
}

// call opens a new connection, so that it does not wait out gRPC's pause after a failed connection.
func (d pinnedDaemon) call(
	ctx context.Context, timeout time.Duration, f func(context.Context, *grpc.ClientConn) error,
) error {
	cc, err := dialAdmin(d.socket)
	if err != nil {
		return err
	}
	defer cc.Close()
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err = f(limited, cc); err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	return rpc.FromStatus(err)
}

func (d pinnedDaemon) status(ctx context.Context) (st *dcpb.AdminStatusReply, err error) {
	err = d.call(ctx, 5*time.Second, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		st, err = dcpb.NewAdminClient(cc).Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
		return err
	})
	return st, err
}
