package ctl

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"text/tabwriter"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/units"
	"missingos/srv/dcpb"
	"missingos/srv/doctor"
)

func clusterCommands() []*Command {
	return []*Command{
		{
			Noun:  "status",
			Short: "show nodes, groups, leaders, replica health and free space",
			Long: "Asks a node of this machine over its admin socket. Without a quorum it shows the last state " +
				"that the node knew, and says so. It lists running nodes that another node cannot reach or finds " +
				"very slow, and services and cron jobs that keep failing. It ends with the alerts, which do not " +
				"change the exit status.\n" +
				"With plain tools: cat /dc/.dc/stat /dc/nodes/*/status",
			Example: "dcctl status\ndcctl status --json | jq .groups",
			Exits:   ", 3 no quorum (the last known state is shown), 4 a running node is unreachable or very slow",
			Run:     runStatus,
		},
		{
			Noun: "why", Args: "[N]",
			Short:   "explain your last error (or the last N errors) from a file under /dc",
			Long:    "With plain tools: head -n 1 /dc/.dc/errors",
			Example: "rmdir /dc/kv/users || dcctl why",
			Run:     runWhy,
		},
		{
			Noun: "call", Args: "FILE < REQUEST",
			Short: "write a request to a file such as txn, scan or plan, and print the answer",
			Long: "FILE is an absolute path, or a path relative to the mount. The request comes from standard " +
				"input.\n" +
				"A txn file takes any number of requests, one on each line. The exit status is 1 if one fails.\n" +
				"With plain tools: exec 3<>FILE; cat request >&3; cat <&3",
			Example: `echo 'prefix=a limit=10' | dcctl call kv/users/.dc/scan
dcctl call jobs/plan < job.yaml`,
			Run: runCall,
		},
	}
}

func status(ctx context.Context, env *Env) (*dcpb.AdminStatusReply, error) {
	var st *dcpb.AdminStatusReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		st, err = c.Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
		return err
	})
	return st, err
}

func runStatus(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("status takes no arguments")
	}
	var st *dcpb.AdminStatusReply
	err := env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		st, err = statusWithAlerts(ctx, cc)
		return err
	})
	if err != nil {
		return err
	}
	if env.JSON {
		if err := writeJSON(env, st); err != nil {
			return err
		}
	} else {
		writeStatus(env.Stdout, st)
		writeJobProblems(ctx, env, st)
		writeAlerts(env.Stdout, st)
	}
	if st.Stale {
		fmt.Fprintln(env.Stderr, "dcctl: no quorum: this is the last state that node", st.Node, "knew")
		return exitError(3)
	}
	if len(st.Links) > 0 {
		fmt.Fprintln(env.Stderr, "dcctl: a running node is unreachable or very slow: check its firewall and load")
		return exitError(4)
	}
	return nil
}

func writeStatus(w io.Writer, st *dcpb.AdminStatusReply) {
	fmt.Fprintf(w, "cluster %s  version %s  answered by %s\n\n", st.Cluster, st.Version, st.Node)
	t := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tID\tADDRESS\tSTATE\tFREE\tOF\tVERSION\tLABELS")
	for _, n := range st.Nodes {
		fmt.Fprintf(t, "%s\tn%d\t%s\t%s\t%s\t%s\t%s\t%s\n", n.Name, n.Id, n.Address, n.State, bytesText(n.FreeBytes),
			bytesText(n.TotalBytes), n.Version, nodeLabels(n))
	}
	_ = t.Flush()
	fmt.Fprintln(w)
	writeGroups(w, st)
	if t := st.Tolerance; t != nil {
		fmt.Fprintf(w, "\nFurther node failures that the cluster survives: %d (%s)\n", t.GetFailures(), t.Reason)
	}
	writeLinks(w, st)
	writeNotices(w, st)
	if f, unfinished := doctor.JudgeRestore(st); unfinished {
		fmt.Fprintf(w, "\nWarning: %s. %s\n", f.Text, f.Advice)
	}
	if st.FormatVersion != "" && !st.Finalized {
		fmt.Fprintf(w, "\nThe upgrade is not finalized. %s\n", upgradeNextStep(st))
	}
}

// writeNotices says which nodes were started from an old copy of their directory, or a second time.
func writeNotices(w io.Writer, st *dcpb.AdminStatusReply) {
	gap := "\n"
	for _, n := range st.Nodes {
		for _, notice := range n.Notices {
			fmt.Fprintf(w, "%s%s: %s\n", gap, n.Name, notice)
			gap = ""
		}
	}
}

// writeLinks says who cannot reach whom.
func writeLinks(w io.Writer, st *dcpb.AdminStatusReply) {
	if len(st.Links) == 0 {
		return
	}
	nodes := map[uint64]*dcpb.AdminNode{}
	for _, n := range st.Nodes {
		nodes[n.Id] = n
	}
	fmt.Fprintln(w)
	for _, l := range st.Links {
		verb := "cannot reach"
		if l.State == dcpb.LinkSlow {
			verb = "gets very slow answers from"
		}
		from, to := nodes[l.From], nodes[l.To]
		fmt.Fprintf(w, "%s %s %s at %s\n", from.GetName(), verb, to.GetName(), to.GetAddress())
	}
}

// nodeLabels shows a worker's role as the label that jobs see.
func nodeLabels(n *dcpb.AdminNode) string {
	if !n.Worker {
		return labelsText(n.Labels)
	}
	labels := map[string]string{}
	maps.Copy(labels, n.Labels)
	labels["role"] = "worker"
	return labelsText(labels)
}

func labelsText(m map[string]string) string {
	var s []string
	for k, v := range m {
		s = append(s, k+"="+v)
	}
	sort.Strings(s)
	return strings.Join(s, ",")
}

func bytesText(n uint64) string {
	if n < dc.KiB {
		return fmt.Sprintf("%dB", n)
	}
	scaled, unit := units.Scale(float64(n))
	return fmt.Sprintf("%.1f%s", scaled, unit)
}

func runWhy(_ context.Context, env *Env, _ any, args []string) error {
	n := 1
	if len(args) > 1 {
		return usagef("why takes at most one number")
	}
	if len(args) == 1 {
		if _, err := fmt.Sscan(args[0], &n); err != nil || n < 1 {
			return usagef("why: %q is not a number of errors", args[0])
		}
	}
	mount, err := env.mount()
	if err != nil {
		return err
	}
	b, err := os.ReadFile(filepath.Join(mount, ".dc/errors"))
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(b)) {
		if n--; n < 0 {
			break
		}
		line = strings.TrimSuffix(line, "\n")
		if err := printLine(env, line, errorObject(line)); err != nil {
			return err
		}
	}
	if len(b) == 0 && writesToTerminal(env.Stderr) {
		fmt.Fprintln(env.Stderr, "dcctl: this node has no error of yours; a name that does not exist leaves none")
	}
	return nil
}

func runCall(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) != 1 {
		return usagef("call needs one file")
	}
	path, err := env.inTree(args[0])
	if err != nil {
		return err
	}
	env = env.withInterruptibleInput(ctx)
	if strings.HasSuffix(path, "/jobs/new") {
		answer, err := env.sendSpec(ctx, path, "-")
		fmt.Fprint(env.Stdout, answer)
		return err
	}
	if strings.HasSuffix(path, "/.dc/txn") {
		return until(ctx, func() error { return callTxn(env, path) })
	}
	return until(ctx, func() error {
		return call(env, path, wholeRequests(path, env.Stdin))
	}) // the answer may be a stream
}

// call writes a request into a clone file and copies the answer to standard output.
func call(env *Env, path string, request io.Reader) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	// Large writes keep an interrupt from falling between the parts of a request.
	if _, err := io.CopyBuffer(onlyWriter{f}, request, make([]byte, dc.MiB)); err != nil {
		return err
	}
	_, err = io.Copy(env.Stdout, onlyReader{f})
	return err
}

// onlyWriter and onlyReader keep io.Copy from splice and sendfile, which clone files do not have.
type (
	onlyWriter struct{ io.Writer }
	onlyReader struct{ io.Reader }
)

// inTree makes a path absolute: as it is if it is one or exists from here, else below the mount.
func (e *Env) inTree(path string) (string, error) {
	if filepath.IsAbs(path) {
		e.awaitPath(path)
		return path, nil
	}
	mount, err := e.mount()
	return filepath.Join(mount, path), err
}

func writeJSON(env *Env, st proto.Message) error {
	b, err := protojson.MarshalOptions{Multiline: true, EmitUnpopulated: true, UseProtoNames: true}.Marshal(st)
	if err == nil {
		_, err = fmt.Fprintln(env.Stdout, string(b))
	}
	return err
}
