package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

type options struct {
	mount   string
	cells   *regexp.Regexp
	timeout time.Duration
	verbose bool
	place   string // "host" or "task"
	program string // the path of this program; the workers are beside it
}

func main() {
	log.SetFlags(0)
	o := options{cells: regexp.MustCompile(""), place: "host"}
	flag.StringVar(&o.mount, "mount", "/dc", "the mount of a cluster that can be discarded")
	flag.TextVar(o.cells, "run", o.cells, "run only the cells whose names match this `regexp`")
	flag.DurationVar(&o.timeout, "timeout", 30*time.Second, "the time after which a way counts as hung")
	flag.BoolVar(&o.verbose, "v", false, "print every cell")
	flag.Parse()
	var err error
	if o.program, err = os.Executable(); err != nil {
		log.Fatal(err)
	}
	switch role := flag.Arg(0); role {
	case "":
		err = onHostAndInTask(o)
	case "task":
		o.place = role
		err = newTable(o).run()
	case "worker":
		err = serveWays()
	case "replace":
		err = keepReplacing(flag.Arg(1))
	default:
		err = fmt.Errorf("unexpected argument %q", role)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func onHostAndInTask(o options) (err error) {
	if o.mount, err = filepath.Abs(o.mount); err != nil {
		return err
	}
	host := newTable(o)
	o.place = "task"
	task := newTable(o)
	if host.empty() && task.empty() {
		return fmt.Errorf("no cell matches %q", o.cells)
	}
	if !host.empty() {
		err = host.run()
	}
	if !task.empty() {
		err = errors.Join(err, runInTask(o))
	}
	return err
}

// runInTask runs this program as a job, and prints its output.
func runInTask(o options) error {
	s := newSetup(o)
	job := s.job("table", "memory-limit: none", fmt.Sprintf("PATH=%s exec %s -run %s -timeout %v -v=%v task 2>&1",
		quote(os.Getenv("PATH")), quote(o.program), quote(o.cells.String()), o.timeout, o.verbose))
	end := s.read(job + "/wait")
	fmt.Print(s.read(job + "/tasks/0/stdout"))
	if s.err == nil && end != "succeeded\n" {
		return fmt.Errorf("the task has %s", end)
	}
	return s.err
}

func quote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
