package ctl

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
)

// maxListedNodes is how many nodes a message names one by one.
const maxListedNodes = 8

type eachOptions struct {
	nodes, where, memory, stateDir string
	parallel, maxFailures          int
	timeout                        time.Duration
	host, merge                    bool
}

func each() *Command {
	return &Command{
		Noun: "each", Args: "-- COMMAND [ARG ...]", Short: "run a command on every node, and print the output by node",
		Long: "A COMMAND that is one argument with spaces is run by the shell. Ctrl-C kills the command on " +
			"every node. Nodes that are down or draining are skipped, and are named unless --where is given.\n" +
			"Standard input goes to every node, unless it is a terminal. A command that does not read it does not " +
			"wait for it, and leaves a file or a pipe to the next reader.\n" +
			"With plain tools: submit a job of type `each` and read its log.",
		Example: "dcctl each --n 'n[1-200]' --merge -- uname -r\ndcctl each -- sh < check.sh\n" +
			"dcctl each --where 'rack == r1' --parallel 2 --max-failures 1 --host -- systemctl restart chrony",
		Exits: ", 3 the command failed on some node, or did not run on a node named by --n",
		Flags: func(fs *flag.FlagSet) any {
			o := &eachOptions{}
			fs.StringVar(&o.nodes, "n", "", "only these `nodes`: names and ranges, as in db,n[1-200]")
			fs.StringVar(&o.where, "where", "", "only nodes that satisfy these `constraints`")
			fs.StringVar(&o.memory, "memory", "256M", "memory limit of the command, a `size`")
			fs.IntVar(&o.parallel, "parallel", 64, "run on at most this many `nodes` at once")
			fs.DurationVar(&o.timeout, "timeout", 10*time.Minute,
				"`time` limit for the command, and for a node to have the resources to start it")
			fs.BoolVar(&o.host, "host", false, "run without a sandbox, so that the command can change the machine (root only)")
			fs.BoolVar(&o.merge, "merge", false, "print equal outputs once, under the range of their nodes, at the end")
			fs.Func("max-failures", "start on no more nodes once this `number` of them have failed", o.setMaxFailures)
			stateDirFlag(fs, &o.stateDir)
			return o
		},
		Run: runEach,
	}
}

func (o *eachOptions) setMaxFailures(text string) error {
	n, err := strconv.Atoi(text)
	if err != nil || n < 0 {
		return errors.New("want a number of nodes")
	}
	o.maxFailures = min(max(1, n), dc.MaxJobTasks) // whoever says 0 wants to stop at the first, not never
	return nil
}

// named returns the nodes of --n, each once.
func (o *eachOptions) named() ([]string, error) {
	items := strings.FieldsFunc(o.nodes, func(r rune) bool { return strings.ContainsRune(",| \t\r\n", r) })
	names, err := ranges.Expand(strings.Join(items, ","), dc.MaxJobTasks)
	switch {
	case errors.Is(err, ranges.ErrTooMany):
		return nil, usagef("--n names more than %d nodes (MaxJobTasks)", dc.MaxJobTasks)
	case err != nil:
		return nil, usagef("--n: %v", err)
	case len(names) == 0 && o.nodes != "":
		return nil, usagef("--n names no node")
	}
	seen := map[string]bool{}
	return slices.DeleteFunc(names, func(name string) (again bool) {
		again, seen[name] = seen[name], true
		return again
	}), nil
}

func splitConstraints(where string) []string {
	return strings.FieldsFunc(where, func(r rune) bool { return r == ',' })
}

// constraintsByJob spreads the names over as many jobs as the limit on constraints needs.
func constraintsByJob(where, names []string) (jobs [][]string) {
	if len(names) == 0 {
		return [][]string{where}
	}
	const syntaxBytes = 16 // at least what a constraint takes beside its text
	room := jobspec.MaxConstraintBytes - len(strings.Join(where, "")) - syntaxBytes*(len(where)+1)
	for len(names) > 0 {
		n, size := 1, len(names[0])
		for ; n < len(names) && size+1+len(names[n]) <= room; n++ {
			size += 1 + len(names[n])
		}
		jobs, names = append(jobs, append(slices.Clip(where), "node == "+strings.Join(names[:n], "|"))), names[n:]
	}
	return jobs
}

// viaShell gives a command that is one word with spaces to the shell.
func viaShell(command []string) []string {
	if len(command) == 1 && strings.Contains(command[0], " ") {
		return []string{"/bin/sh", "-c", command[0]}
	}
	return command
}

// An eachRun is one dcctl each.
type eachRun struct {
	*eachOptions
	out    *eachPrinter
	names  []string        // of --n
	ran    map[string]bool // by node
	failed int
}

func runEach(ctx context.Context, env *Env, opts any, command []string) (err error) {
	if len(command) == 0 {
		return usagef("each needs a command")
	}
	if !utf8.ValidString(strings.Join(command, " ")) {
		return usagef("the command is not valid UTF-8; pass such bytes on standard input")
	}
	r := &eachRun{eachOptions: opts.(*eachOptions), ran: map[string]bool{}}
	if r.names, err = r.named(); err != nil {
		return err
	}
	area, err := newScratchArea(env, r.stateDir)
	if err != nil {
		return err
	}
	r.out = &eachPrinter{printer: newPrinter(env), merge: r.merge}
	defer r.out.close()
	spec := &shellSpec{
		Type: "each", Command: viaShell(command), Parallel: r.parallel, Time: r.timeout.String(), Host: r.host,
		CPU: "0.01", Memory: r.memory,
	}
	err = withStdin(ctx, env, area, spec, func(ctx context.Context) error { return r.runJobs(ctx, spec) })
	if r.out.flush(); err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return r.conclude()
}

var errNoNode = errors.New("no node is eligible")

func (r *eachRun) runJobs(ctx context.Context, spec *shellSpec) error {
	jobs := constraintsByJob(splitConstraints(r.where), r.names)
	for i := 0; i < len(jobs) && !r.tooManyFailed(); i++ {
		spec.Constraints, spec.MaxFailures = jobs[i], max(0, r.maxFailures-r.failed)
		dir, err := spec.submit(ctx, *r.out.env)
		if err != nil {
			return err
		}
		mayBeEmpty := i < len(jobs)-1 || len(r.ran) > 0
		err = followResults(ctx, dir, r.take, func(s *jobStatus, idle time.Duration) error {
			return r.tick(dir, s, idle, mayBeEmpty)
		})
		var end jobStatus
		if err == nil && readStatus(dir+"/status", &end) == nil && end.Phase == "stopped" {
			r.failed, jobs = max(1, r.failed), nil // somebody has stopped the job
		}
		r.out.progress.clear()
		if r.out.env.removeJob(dir); err != nil && !errors.Is(err, errNoNode) {
			return err
		}
	}
	return nil
}

func (r *eachRun) tooManyFailed() bool { return r.maxFailures > 0 && r.failed >= r.maxFailures }

func (r *eachRun) take(t *taskResult) error {
	failure := t.failure()
	if err := t.load(); err != nil && failure == "" {
		failure = err.Error()
	}
	if r.ran[t.Node] = true; failure != "" {
		r.failed++
	}
	r.out.print(t, failure)
	return nil // a change to all nodes is not left half done because its output cannot be written
}

func (r *eachRun) tick(dir string, s *jobStatus, idle time.Duration, mayBeEmpty bool) error {
	empty := s.Desired == 0 && strings.HasPrefix(whyOf(dir), "no node")
	if empty && mayBeEmpty {
		return errNoNode
	}
	if idle >= whyAfter && (empty || r.timeout > 0 && idle > r.timeout) {
		return fmt.Errorf("gave up: %s", strings.TrimSpace(whyOf(dir)))
	}
	r.out.explainIdle(dir, idle)
	r.out.showProgress(len(r.ran), max(s.Desired, len(r.names)), s.Running, r.failed)
	return nil
}

// conclude names the nodes that were left out, and returns the exit status.
func (r *eachRun) conclude() error {
	missing := slices.Clone(r.names)
	if r.nodes == "" && r.where == "" {
		if nodes, err := r.out.env.readTable("jobs/.dc/nodes"); err == nil {
			for _, row := range nodes.rows {
				missing = append(missing, row[0])
			}
		}
	}
	if r.tooManyFailed() {
		r.out.sayf("stopped: the command failed on %s (--max-failures)", countNodes(r.failed))
	}
	missing = slices.DeleteFunc(missing, func(node string) bool { return r.ran[node] })
	if len(missing) > maxListedNodes {
		r.out.sayf("not run on %s", ranges.Fold(missing))
	} else if len(missing) > 0 {
		r.out.sayf("not run on %s", strings.Join(missing, ", "))
	}
	switch {
	case errors.Is(r.out.err, syscall.EPIPE):
		return exitError(exitBrokenPipe)
	case r.out.err == nil && (r.failed > 0 || len(missing) > 0 && r.nodes != ""):
		return exitError(exitJobFailed)
	}
	return r.out.err
}
