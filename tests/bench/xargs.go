package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

var xargsLines = flag.Int("xargs-lines", 5000, "the lines of input in the section xargs")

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
	for _, c := range []struct{ program, output, aim string }{
		{"/bin/true", "", "; the aim is 3 times"}, {"/bin/echo", input.String(), ""},
	} {
		ours, err := rate(c.output, "dcctl", "--mount", b.cluster.Mount(1), "xargs", "--", c.program)
		if err != nil {
			return err
		}
		theirs, err := rate(c.output, "parallel", "--keep-order", c.program)
		note := fmt.Sprintf("%.1f times GNU parallel's %.0f%s", ours/theirs, theirs, c.aim)
		if err != nil {
			note = "not compared with GNU parallel: " + err.Error()
		}
		b.table.figure("xargs", "tasks of "+c.program+" per second", fmt.Sprintf("%.0f", ours), note)
	}
	return nil
}
