package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

const (
	minFuzzTime = time.Second
	// maxReplayTime bounds the time in which a target must get through its stored inputs.
	maxReplayTime = 5 * time.Minute
)

// fuzz runs every fuzz target, also after a failure. Go fuzzes only one target in each call.
func fuzz(tests []*test, length string, command []string) error {
	total, err := time.ParseDuration(length)
	if err != nil || total <= 0 {
		return fmt.Errorf("%q is not a length of time, such as 10m", length)
	}
	targets := slices.DeleteFunc(tests, func(t *test) bool { return !strings.HasPrefix(t.name, "Fuzz") })
	var failures []error
	for i, t := range targets {
		share := max(minFuzzTime, total/time.Duration(len(targets))).Round(time.Millisecond)
		fmt.Printf("fuzz %d of %d: %s %s for %v\n", i+1, len(targets), t.dir, t.name, share)
		if err := t.fuzz(share, command); err != nil {
			failures = append(failures, fmt.Errorf("%s %s: %w", t.dir, t.name, err))
		}
	}
	return errors.Join(failures...)
}

// fuzz doubles the time while Go spends all of it on the stored inputs, and so passes without trying a new one.
func (t *test) fuzz(length time.Duration, command []string) error {
	for ; ; length *= 2 {
		var out strings.Builder
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Args = append(cmd.Args, "-tags="+t.tag, "-run=^$", "-fuzz=^"+t.name+"$", "-fuzztime="+length.String(), ".")
		cmd.Dir, cmd.Stdout, cmd.Stderr = t.dir, io.MultiWriter(os.Stdout, &out), os.Stderr
		err := cmd.Run()
		if onlyTimeRanOut(out.String()) {
			fmt.Println("fuzz: that is only the end of its time; no input has failed")
			err = nil
		}
		if err != nil || strings.Contains(out.String(), "execs: ") {
			return err
		}
		if length >= maxReplayTime {
			return fmt.Errorf("it has not begun to fuzz in %v", length)
		}
	}
}

// onlyTimeRanOut recognizes a race in internal/fuzz of Go 1.26. If its coordinator sees the end of -fuzztime before the
// workers' context does, it reports that end as an error. That would also hide an input that was being minimized.
func onlyTimeRanOut(output string) bool {
	return strings.Contains(output, "s)\n    context deadline exceeded\nFAIL\n") && !strings.Contains(output, "minimizing")
}
