package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/node"
	"missingos/srv/recovery"
)

const recoverUsage = `dcd recover makes a cluster out of the survivors, after a majority of its nodes is gone for good.

usage:
  dcd recover [--dir D] [--lost NODES] [--json] [--yes]

Stop the daemon of one survivor and run this on its directory. Leave the daemons of all other survivors running: every
node that does not answer counts as lost. The command reports which groups may lose writes and which files lose blocks,
and asks before it changes anything. The lost nodes can never rejoin. If it is interrupted, run it again.

flags:
  --dir DIRECTORY   the stopped node's data directory (default /var/lib/dc)
  --lost NODES      the names or ids of the lost nodes, with commas between; fail unless exactly these do not answer
  --json            print the whole report as JSON
  --yes             do not ask; without a terminal and without this flag, only the report is printed

example:
  systemctl stop dcd
  dcd recover --dir /var/lib/dc
  systemctl start dcd

exit status: 0 recovered, 1 failed or not confirmed, 2 wrong usage
`

func recoverCluster(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	f := newFlags("recover", stderr)
	f.Usage = func() { fmt.Fprint(stderr, recoverUsage) }
	yes, asJSON := f.Bool("yes", false, "do not ask"), f.Bool("json", false, "print the report as JSON")
	var cfg recovery.Config
	f.Func("lost", "the lost nodes", func(s string) error {
		cfg.Lost = append(cfg.Lost, strings.Split(s, ",")...)
		return nil
	})
	if err := f.parse(args); err != nil {
		return err
	}
	stopped, err := node.OpenStopped(f.dir, recovery.Machine)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopped.Close()) }()
	if cfg.Local = stopped; isTerminal(os.Stderr) {
		cfg.Progress = func(step string) { fmt.Fprintf(stderr, "dcd: %s\n", step) }
	}
	plan, err := recovery.Prepare(ctx, cfg)
	if errors.Is(err, recovery.ErrRecovered) {
		fmt.Fprintf(stderr, "%v; start the node with: dcd run --dir %s\n", err, f.dir)
		return nil
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, plan.Close()) }()
	if err := printReport(&plan.Report, *asJSON, stdout); err != nil {
		return err
	}
	if !*yes {
		if err := confirmRecovery(ctx, stderr); err != nil {
			return err
		}
	}
	path, err := plan.Apply(ctx)
	if err != nil {
		return err
	}
	printNextSteps(stderr, &plan.Report, f.dir, path)
	return nil
}

func printReport(r *recovery.Report, asJSON bool, stdout io.Writer) error {
	if !asJSON {
		return r.Print(stdout)
	}
	out := json.NewEncoder(stdout)
	out.SetIndent("", "  ")
	return out.Encode(r)
}

func confirmRecovery(ctx context.Context, stderr io.Writer) error {
	fmt.Fprint(stderr, "\nIf one of the lost nodes can still run, start it instead: it may have what would be lost.\n")
	if !isTerminal(os.Stdin) {
		return errors.New("nothing was changed: to recover, run this in a terminal, or add --yes")
	}
	fmt.Fprint(stderr, "This cannot be undone. Type yes to recover: ")
	answer := make(chan string, 1)
	go func() { // a signal does not end the read, so it is left behind when the process exits
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case line := <-answer:
		if line == "yes" || line == "y" {
			return nil
		}
	case <-ctx.Done():
		fmt.Fprintln(stderr)
	}
	return errors.New("not confirmed; nothing was changed")
}

func printNextSteps(w io.Writer, r *recovery.Report, dir, reportPath string) {
	steps := []string{"start this node:  dcd run --dir " + dir + "  (or: systemctl start dcd)"}
	if len(r.Survivors) > 1 {
		steps = append(steps,
			"clear what the other survivors have cached of lost writes:  dcctl node restart --rolling")
	}
	steps = append(steps,
		"repair half-done renames, before the files are used:  dcctl data check --repair",
		"replace the authority, whose key the lost nodes may have:  dcctl cert rotate",
		"add nodes, each with an empty directory:  dcctl node token")
	fmt.Fprintf(w, "\nThe cluster is recovered. The whole report is in %s. Next:\n", reportPath)
	for i, step := range steps {
		fmt.Fprintf(w, "  %d. %s\n", i+1, step)
	}
}

func isTerminal(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}
