package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dcpb"
)

const (
	rotationPollEvery = 500 * time.Millisecond
	// authorityWarning is how long before its expiry the authority is a problem.
	authorityWarning = 365 * 24 * time.Hour
)

func certCommands() []*Command {
	return []*Command{
		{
			Noun: "cert", Verb: "status",
			Short: "show the certificate authority and when each node's certificate expires",
			Long: "Nodes renew their certificates by themselves. This command shows the authority, the progress of " +
				"a rotation, each node's expiry, and what needs attention.\n" +
				"With plain tools, for failing renewals: grep certificate /dc/metrics/alerts",
			Example: "dcctl cert status\ndcctl cert status --json | jq .authority",
			Exits:   ", 3 no quorum (only this node is shown)",
			Run:     runCertStatus,
		},
		{
			Noun: "cert", Verb: "rotate",
			Short: "replace the certificate authority while the cluster runs",
			Long: "Run this after removing a node that you do not trust. When it returns, the old authority's key, " +
				"the keys of removed nodes and all earlier join tokens admit nobody. Nodes cannot join " +
				"meanwhile. Nodes that are down are not waited for, and catch up when they return.\n" +
				"Interrupting the command does not stop the rotation; run it again to wait for the end.",
			Example: "dcctl node rm --force third\ndcctl cert rotate",
			Exits:   ", 3 not done after --timeout (the rotation continues)",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Duration("timeout", 0, "how long to wait (default: no limit)")
			},
			Run: func(ctx context.Context, env *Env, opts any, args []string) error {
				if len(args) > 0 {
					return usagef("cert rotate takes no arguments")
				}
				return runCertRotate(ctx, env, *opts.(*time.Duration))
			},
		},
	}
}

func certStatus(ctx context.Context, env *Env) (*dcpb.CertStatusReply, error) {
	return askCertStatus(ctx, env, &dcpb.CertStatusRequest{Header: &dcpb.Header{}})
}

func askCertStatus(ctx context.Context, env *Env, req *dcpb.CertStatusRequest) (st *dcpb.CertStatusReply, err error) {
	err = env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		st, err = dcpb.NewAuthorityClient(cc).Status(ctx, req)
		return err
	})
	return st, err
}

func runCertStatus(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("cert status takes no arguments")
	}
	st, err := certStatus(ctx, env)
	if err != nil {
		return err
	}
	if env.JSON {
		err = writeJSON(env, st)
	} else {
		err = writeCertStatus(env.Stdout, st)
	}
	if err == nil && st.Stale {
		return exitError(3)
	}
	return err
}

func writeCertStatus(w io.Writer, st *dcpb.CertStatusReply) error {
	a := st.Authority
	fmt.Fprintf(w, "authority %.16s  created %s  expires %s\n", a.Fingerprint, certTime(a.CreatedMs),
		certTime(a.ExpiresMs))
	switch {
	case st.Stale:
		fmt.Fprintln(w, "the leader of the meta group does not answer, so only this node is shown (see `dcctl status`)")
	case st.Rotation != nil:
		fmt.Fprintf(w, "rotation since %s, %s\n", certTime(st.Rotation.BeganMs), rotationProgress(st.Rotation))
	default:
		fmt.Fprintf(w, "no rotation is under way; %d completed\n", a.Rotations)
	}
	if !st.Renewing {
		fmt.Fprintln(w, "certificates are not renewed until `dcctl upgrade finalize`")
	}
	t := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, "\nNODE\tID\tSTATE\tEXPIRES\tCERTIFICATE")
	for _, n := range st.Nodes {
		state, expires, verdict := "down", certTime(n.ExpiresMs), "ok"
		if n.Up {
			state = "up"
		}
		switch {
		case n.ExpiresMs == 0:
			expires, verdict = "-", "unknown"
		case n.Failure != "":
			verdict = "renewal fails"
		case !n.Current:
			verdict = "behind the rotation"
		case n.ExpiresMs < st.NowMs:
			verdict = "expired"
		}
		fmt.Fprintf(t, "%s\tn%d\t%s\t%s\t%s\n", n.Name, n.Id, state, expires, verdict)
	}
	if problems := certProblems(st); len(problems) > 0 {
		fmt.Fprintf(t, "\n%s\n", strings.Join(problems, "\n"))
	}
	return t.Flush()
}

// certProblems says what needs attention, and what to do about each.
func certProblems(st *dcpb.CertStatusReply) (problems []string) {
	if expires := st.Authority.GetExpiresMs(); expires-st.NowMs < authorityWarning.Milliseconds() {
		problems = append(problems, "the authority expires at "+certTime(expires)+": run `dcctl cert rotate`")
	}
	if len(st.RemovedNodes) > 0 && st.Rotation == nil && st.Renewing {
		problems = append(problems, "removed nodes may know the authority's key ("+someNames(st.RemovedNodes)+
			"): run `dcctl cert rotate`")
	}
	for _, n := range st.Nodes {
		if n.Up && n.Failure != "" {
			problems = append(problems, fmt.Sprintf("%s cannot renew its certificate: %s", n.Name, n.Failure))
		}
	}
	return problems
}

func runCertRotate(ctx context.Context, env *Env, timeout time.Duration) error {
	if timeout < 0 {
		return usagef("--timeout cannot be negative")
	}
	var limit <-chan time.Time
	if timeout > 0 {
		limit = time.After(timeout)
	}
	for {
		err := env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) error {
			_, err := dcpb.NewAuthorityClient(cc).Rotate(ctx, &dcpb.CertRotateRequest{Header: &dcpb.Header{}})
			return err
		})
		if err != nil {
			return err
		}
		st, err := waitRotated(ctx, env, limit)
		if err != nil {
			return err
		}
		if len(st.RemovedNodes) == 0 {
			return reportRotated(ctx, env)
		}
		fmt.Fprintf(env.Stderr, "dcctl: rotating again, because the new key was made before the removal of %s\n",
			someNames(st.RemovedNodes))
	}
}

// waitRotated waits until no rotation is under way, also while daemons restart or there is no quorum.
func waitRotated(ctx context.Context, env *Env, limit <-chan time.Time) (*dcpb.CertStatusReply, error) {
	defer env.showLine("")
	for {
		st, err := askCertStatus(ctx, env, &dcpb.CertStatusRequest{Header: &dcpb.Header{}, WithoutNodes: true})
		progress := "waiting for a leader of the meta group"
		switch {
		case err != nil:
			progress = err.Error()
		case st.Rotation != nil:
			progress = rotationProgress(st.Rotation)
		case !st.Stale:
			return st, nil
		}
		env.showLine(progress)
		select {
		case <-time.After(rotationPollEvery):
		case <-limit:
			env.showLine("")
			fmt.Fprintf(env.Stderr, "dcctl: the rotation is not done, and continues: %s\n", progress)
			return nil, exitError(3)
		case <-ctx.Done():
			return nil, errors.New("interrupted; the rotation continues, and `dcctl cert status` shows its progress")
		}
	}
}

func reportRotated(ctx context.Context, env *Env) error {
	st, err := certStatus(ctx, env)
	if err != nil {
		return fmt.Errorf("the authority is replaced, but its status is not available: %w", err)
	}
	if env.JSON {
		return writeJSON(env, st)
	}
	fmt.Fprintf(env.Stdout, "the authority is now %.16s; earlier join tokens are void\n", st.Authority.Fingerprint)
	var behind []string
	for _, n := range st.Nodes {
		if !n.Current {
			behind = append(behind, n.Name)
		}
	}
	if len(behind) > 0 {
		fmt.Fprintf(env.Stdout, "down, and trusting the old authority until they return: %s\n", someNames(behind))
	}
	return nil
}

func rotationProgress(r *dcpb.CertRotation) string {
	line := fmt.Sprintf("step %d of %d, %s: %d of %d nodes", r.Step, r.Steps, r.Doing, r.NodesDone, r.NodesUp)
	if len(r.WaitingFor) > 0 {
		line += ", waiting for " + strings.Join(r.WaitingFor, ", ")
	}
	return line
}

func certTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
