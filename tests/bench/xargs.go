package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"missingos/srv/dc/retry"
)

var (
	xargsLines  = flag.Int("xargs-lines", 2000, "the lines of input in the section xargs")
	xargsRounds = flag.Int("xargs-rounds", 3, "how often dcctl xargs and GNU parallel take turns")
)

// xargsRates runs a command for each line with dcctl xargs and with GNU parallel, both with their default settings.
func xargsRates(ctx context.Context, b *bench) error {
	var input strings.Builder
	for i := range *xargsLines {
		fmt.Fprintln(&input, i)
	}
	rate := func(want string, command ...string) (float64, error) {
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Stdin, cmd.Stderr = strings.NewReader(input.String()), os.Stderr
		began := time.Now()
		out, err := cmd.Output()
		if err == nil && string(out) != want {
			err = fmt.Errorf("%v printed %.80q", command, out)
		}
		return float64(*xargsLines) / time.Since(began).Seconds(), err
	}
	for _, c := range []struct{ program, output string }{{"/bin/true", ""}, {"/bin/echo", input.String()}} {
		var ours, theirs, ratios []float64
		for range max(*xargsRounds, 1) {
			our, err := rate(c.output, "dcctl", "--mount", b.cluster.Mount(1), "xargs", "--", c.program)
			if err == nil {
				err = awaitRemovals(ctx, b.cluster.Mount(1)+"/data")
			}
			if err != nil {
				return err
			}
			ours = append(ours, our)
			if their, err := rate(c.output, "parallel", "--keep-order", c.program); err == nil {
				theirs, ratios = append(theirs, their), append(ratios, our/their)
			} else if !errors.Is(err, exec.ErrNotFound) {
				return err
			}
		}
		note := "not compared, as GNU parallel is not in PATH"
		if theirs != nil {
			note = fmt.Sprintf("%s times GNU parallel's %s",
				medianAndRange("%.2f", ratios), medianAndRange("%.0f", theirs))
		}
		b.table.figure("xargs", "tasks of "+c.program+" per second", medianAndRange("%.0f", ours), note)
	}
	return nil
}

// awaitRemovals waits while the cluster removes the output of a job, which would slow down the next measurement.
func awaitRemovals(ctx context.Context, data string) error {
	var before, now syscall.Statfs_t
	for {
		if err := syscall.Statfs(data, &now); err != nil || now.Files == before.Files {
			return err
		}
		if before = now; !retry.Sleep(ctx, 200*time.Millisecond) {
			return ctx.Err()
		}
	}
}

func medianAndRange(format string, rounds []float64) string {
	slices.Sort(rounds)
	return fmt.Sprintf(format+" ("+format+" to "+format+")", rounds[len(rounds)/2], rounds[0], rounds[len(rounds)-1])
}
