package ctl

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
)

type eachOptions struct {
	nodes, where, memory string
	parallel             int
	timeout              time.Duration
	host                 bool
}

func each() *Command {
	return &Command{
		Noun: "each", Args: "-- COMMAND [ARG ...]", Short: "run a command on every node, and print the output by node",
		Long: "A COMMAND that is one argument with spaces is run by the shell. Ctrl-C kills the command on " +
			"every node. Nodes that are down or draining are skipped, and are named unless --where is given.\n" +
			"With plain tools: submit a job of type `each` and read its log.",
		Example: "dcctl each -- uname -r\ndcctl each --where 'rack == r1' --parallel 2 --host -- systemctl restart chrony",
		Exits:   ", 3 the command failed on some node, or did not run on a node named by --n",
		Flags: func(fs *flag.FlagSet) any {
			o := &eachOptions{}
			fs.StringVar(&o.nodes, "n", "", "only these `nodes`, separated by commas")
			fs.StringVar(&o.where, "where", "", "only nodes that satisfy these `constraints`")
			fs.StringVar(&o.memory, "memory", "256M", "memory limit of the command, a `size`")
			fs.IntVar(&o.parallel, "parallel", 64, "run on at most this many `nodes` at once")
			fs.DurationVar(&o.timeout, "timeout", 10*time.Minute,
				"`time` limit for the command, and for a node to have the resources to start it")
			fs.BoolVar(&o.host, "host", false, "run without a sandbox, so that the command can change the machine (root only)")
			return o
		},
		Run: runEach,
	}
}

func (o *eachOptions) spec(command []string) io.Reader {
	if len(command) == 1 && strings.Contains(command[0], " ") {
		command = []string{"/bin/sh", "-c", command[0]}
	}
	constraints := strings.FieldsFunc(o.where, func(r rune) bool { return r == ',' })
	if o.nodes != "" {
		constraints = append(constraints, "node == "+strings.ReplaceAll(o.nodes, ",", "|"))
	}
	text, _ := json.Marshal(map[string]any{ // which is YAML
		"type": "each", "command": command, "constraints": constraints, "parallel": o.parallel, "time": o.timeout.String(), "host": o.host, "cpu": 0.01, "memory": o.memory,
	})
	return bytes.NewReader(text)
}

// An eachRun prints each node's output when its task has ended.
type eachRun struct {
	env     *Env
	dir     string
	shown   map[string]bool // by node
	failed  bool
	since   time.Time // of the last news
	told    bool      // why nothing runs
	timeout time.Duration
}

func runEach(ctx context.Context, env *Env, opts any, command []string) (err error) {
	if len(command) == 0 {
		return usagef("each needs a command")
	}
	o, r := opts.(*eachOptions), &eachRun{env: env, shown: map[string]bool{}, since: time.Now()}
	env.Stdin, r.timeout = o.spec(command), o.timeout
	if r.dir, err = env.submit(ctx, "-"); err != nil {
		return err
	}
	defer r.remove()
	if err := untilEnd(ctx, r.dir, r.look); err != nil {
		return err
	}
	expected := strings.FieldsFunc(o.nodes, func(r rune) bool { return r == ',' })
	if nodes, err := env.readTable("jobs/.dc/nodes"); err == nil && o.nodes == "" && o.where == "" {
		for _, row := range nodes.rows {
			expected = append(expected, row[0])
		}
	}
	missing := slices.DeleteFunc(expected, func(node string) bool { return r.shown[node] })
	if len(missing) > 0 {
		fmt.Fprintln(env.Stderr, "dcctl: not run on", strings.Join(missing, ", "))
	}
	if r.failed || len(missing) > 0 && o.nodes != "" {
		return exitError(exitJobFailed)
	}
	return nil
}

func (r *eachRun) look() error {
	tasks, err := r.env.readTable(r.dir + "/ps")
	if err != nil {
		return err
	}
	for _, row := range tasks.rows {
		if node := tasks.cell(row, "node"); isEnd(tasks.cell(row, "state")) && !r.shown[node] {
			r.shown[node], r.since = true, time.Now()
			r.show(tasks, row, node)
		}
	}
	if time.Since(r.since) < 2*time.Second {
		return nil
	}
	var s jobStatus
	switch {
	case readStatus(r.dir+"/status", &s) != nil:
	case s.Running > 0:
		r.since = time.Now()
	case s.Desired == 0 && strings.HasPrefix(whyOf(r.dir), "no node") || time.Since(r.since) > r.timeout:
		return fmt.Errorf("gave up: %s", strings.TrimSpace(whyOf(r.dir)))
	case !r.told:
		r.told = true
		fmt.Fprint(r.env.Stderr, whyOf(r.dir))
	}
	return nil
}

func (r *eachRun) show(tasks *table, row []string, node string) {
	object, good := tasks.object(row), tasks.cell(row, "state") == "succeeded"
	for i, stream := range []string{"stdout", "stderr"} {
		text, err := os.ReadFile(r.dir + "/tasks/" + row[0] + "/" + stream)
		if object[stream] = string(text); err != nil && good {
			object["reason"], good = err.Error(), false
		}
		for line := range bytes.Lines(text) {
			if !r.env.JSON {
				fmt.Fprintf([]io.Writer{r.env.Stdout, r.env.Stderr}[i], "%s: %s\n", node, bytes.TrimSuffix(line, []byte{'\n'}))
			}
		}
	}
	if r.failed = r.failed || !good; r.env.JSON {
		_ = json.NewEncoder(r.env.Stdout).Encode(object)
	} else if !good {
		fmt.Fprintf(r.env.Stderr, "dcctl: %s: %v\n", node, object["reason"])
	}
}

func (r *eachRun) remove() {
	if tellJob(r.dir, "kill") == nil {
		select {
		case <-awaitEnd(r.dir):
		case <-time.After(dc.OpTimeout):
		}
	}
	if err := os.Remove(r.dir); err != nil {
		fmt.Fprintln(r.env.Stderr, "dcctl: cannot remove the job:", err)
	}
}
