package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"time"

	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

type checkOptions struct {
	repair, read bool
	timeout      time.Duration
}

// dataCheckTimeout allows for reading all blocks of a large cluster. Each step has a short limit of its own.
const dataCheckTimeout = 365 * 24 * time.Hour

func dataCheckCommand() *Command {
	return &Command{
		Noun: "data", Verb: "check",
		Short: "check the files and blocks of /dc/data while they are in use",
		Long: "Checks the metadata: every name leads to a file, and link counts, extents and totals are " +
			"right. Checks the blocks: every node has the copies that it should have (findings: missing, few, " +
			"lost) and no others (surplus, orphan). Copies from the last hour are not reported as orphans, " +
			"because their file may still be open. With --read, the nodes also read every block to find " +
			"corrupt copies. Each finding is one line: kind, place, description. Those of the kind \"file\" name " +
			"the files that cannot be read. The pieces of coded blocks are checked and repaired as copies are.\n" +
			"Surplus and orphan copies are normal after a crash, and the nodes delete them. They are listed, but " +
			"count as a problem only if --repair leaves them.\n" +
			"With --repair, dangling names are removed, link counts, parents and totals are corrected, and " +
			"files without a name are moved to /dc/data/lost+found. Copies are created, repaired and deleted " +
			"as needed, and the check runs again. Wrong extents and block references are only reported.\n" +
			"Wrong metadata means a bug in Missing OS: please report it.",
		Example: "dcctl data check\ndcctl data check --read --repair",
		Exits:   ", 3 a problem was found (with --repair: remains), or a node did not answer",
		Flags: func(fs *flag.FlagSet) any {
			o := &checkOptions{}
			fs.BoolVar(&o.repair, "repair", false, "repair what can be repaired safely")
			fs.BoolVar(&o.read, "read", false, "read every block and verify its checksums")
			fs.DurationVar(&o.timeout, "timeout", dataCheckTimeout, "time limit for the whole check")
			return o
		},
		Run: runDataCheck,
	}
}

func runDataCheck(ctx context.Context, env *Env, opts any, args []string) error {
	if len(args) > 0 {
		return usagef("data check takes no arguments")
	}
	o := opts.(*checkOptions)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) error {
		found, err := checkData(ctx, env, c, &dcpb.AdminDataCheckRequest{Header: &dcpb.Header{}, Read: o.read, Repair: o.repair})
		if err != nil {
			return err
		}
		if o.repair && found != (checkCounts{}) {
			if err := waitCare(ctx, c); err != nil {
				return err
			}
			fmt.Fprintln(env.Stderr, "dcctl: checking again")
			if found, err = checkData(ctx, env, c, &dcpb.AdminDataCheckRequest{Header: &dcpb.Header{}, Read: o.read}); err != nil {
				return err
			}
		}
		if found.problems > 0 || o.repair && found.leftovers > 0 {
			return exitError(3)
		}
		if found.leftovers > 0 {
			fmt.Fprintln(env.Stderr, "dcctl: the nodes delete surplus and orphan copies by themselves")
		}
		return nil
	})
}

// checkCounts counts findings. Leftovers are copies and pieces that only take space.
type checkCounts struct{ problems, leftovers int }

// checkData shows one check and counts what it found.
func checkData(
	ctx context.Context, env *Env, c dcpb.AdminClient, q *dcpb.AdminDataCheckRequest,
) (found checkCounts, err error) {
	stream, err := c.DataCheck(ctx, q)
	if err != nil {
		return found, err
	}
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return found, nil
		}
		if err != nil {
			return found, err
		}
		for _, f := range r.Findings {
			if f.What == "surplus" || f.What == "orphan" {
				found.leftovers++
			} else {
				found.problems++
			}
		}
		if env.JSON {
			if err := writeJSON(env, r); err != nil {
				return found, err
			}
			continue
		}
		for _, f := range r.Findings {
			mended := ""
			if f.Mended {
				mended = " (mended)"
			}
			fmt.Fprintf(env.Stdout, "%s\t%s\t%s%s\n", f.What, f.Where, f.Text, mended)
		}
		if r.Done {
			fmt.Fprintf(env.Stderr, "dcctl: %s: %d checked\n", r.Part, r.Checked)
		}
	}
}

const (
	careEvery = 500 * time.Millisecond
	// careStalled is how long repairs may make no progress before the second check begins without them.
	careStalled = 5 * time.Minute
)

// waitCare waits until no repair is queued or under way any more. What cannot be done now is not waited for, nor is
// balancing or coding.
func waitCare(ctx context.Context, c dcpb.AdminClient) error {
	var done uint64
	for idle, progressed := 0, time.Now(); idle < 4 && time.Since(progressed) < careStalled; {
		asking, cancel := context.WithTimeout(ctx, longWait)
		st, err := c.DataStatus(asking, &dcpb.AdminDataStatusRequest{Header: &dcpb.Header{}})
		if cancel(); err != nil {
			return err
		}
		// What was reported is taken up a moment later, so it takes several idle answers.
		if idle++; st.Doing != "balancing" && st.Doing != "coding" && (st.Queued+st.Moving > 0 || st.Doing != "") {
			idle = 0
		}
		if st.Done != done {
			done, progressed = st.Done, time.Now()
		}
		if !retry.Sleep(ctx, careEvery) {
			return ctx.Err()
		}
	}
	return nil
}
