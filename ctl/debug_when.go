package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"missingos/srv/dc/retry"
)

// exitNoHit is the status of `debug when --wait` for a job that has ended.
const exitNoHit = 3

type whenOptions struct{ clear, wait bool }

func debugWhen() *Command {
	return &Command{
		Noun: "debug", Verb: "when", Args: "JOB [BREAKPOINT]", Short: "set, list or clear the breakpoints of a job",
		Long: `Adds a breakpoint, or without one lists them. The first match freezes the job. A breakpoint is one of:
  log REGEXP     a task writes a line that matches
  trace FILTER   a task makes such an operation on /dc; see dcctl trace
  exit           a task is about to fail
  change PATH    anybody changes a row, table, topic, or path of /dc/lock or /dc/data
With plain tools: echo exit >> /dc/debug/JOB/when`,
		Example: "dcctl debug when web log 'timeout|refused'\ndcctl debug when --wait web exit\n" +
			"dcctl debug when --clear web",
		Exits: ", 3 the job has ended (with --wait)",
		Flags: func(fs *flag.FlagSet) any {
			o := &whenOptions{}
			fs.BoolVar(&o.clear, "clear", false, "first remove all breakpoints of the job")
			fs.BoolVar(&o.wait, "wait", false, "wait until the job is frozen, and print its status")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) == 0 {
				return usagef("debug when needs a job")
			}
			return runWhen(ctx, env, opts.(*whenOptions), args[0], strings.Join(args[1:], " "))
		},
	}
}

func runWhen(ctx context.Context, env *Env, o *whenOptions, job, line string) error {
	dir, err := env.debugDir(job)
	if err != nil {
		return err
	}
	file, changes := filepath.Join(dir, "when"), o.clear || line != ""
	if changes {
		if err := until(ctx, func() error { return writeBreakpoint(file, line, o.clear) }); err != nil {
			return err
		}
	}
	if o.wait {
		if err := awaitHit(ctx, env, dir); err != nil {
			return err
		}
		return env.printDebugFile(ctx, job, "status")
	}
	if changes && !env.JSON {
		return nil
	}
	return until(ctx, func() error { return listBreakpoints(env, file) })
}

func writeBreakpoint(file, line string, replace bool) error {
	flags := os.O_WRONLY | os.O_APPEND
	if replace {
		flags |= os.O_TRUNC
	}
	f, err := os.OpenFile(file, flags, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line + "\n")
	return cmp.Or(err, f.Close())
}

func listBreakpoints(env *Env, file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(struct {
			Breakpoints []string `json:"breakpoints"`
		}{strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })})
	}
	_, err = env.Stdout.Write(text)
	return err
}

// awaitHit returns when the job is frozen on all nodes that answer.
func awaitHit(ctx context.Context, env *Env, dir string) error {
	defer env.showLine("")
	for began := time.Now(); ; {
		var status struct{ State, Active string }
		err := until(ctx, func() error {
			text, err := os.ReadFile(filepath.Join(dir, "status.json"))
			return cmp.Or(err, json.Unmarshal(text, &status))
		})
		if err != nil || status.State == "frozen" && status.Active == "" {
			return err
		}
		if status.State == "ended" {
			env.showLine("")
			fmt.Fprintf(env.Stderr, "dcctl: the job has ended; see dcctl job status %s\n", filepath.Base(dir))
			return exitError(exitNoHit)
		}
		if waited := time.Since(began); waited >= progressAfter {
			env.showLine(fmt.Sprintf("waiting for a hit, %s", waited.Round(time.Second)))
		}
		if !retry.Sleep(ctx, lookEvery) {
			return ctx.Err()
		}
	}
}
