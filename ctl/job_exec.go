package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

type execOptions struct {
	terminal      terminalFlags
	process       processFlags
	program       string
	input, stream bool
}

// processFlags are -u, -e and -w.
type processFlags struct {
	user, workdir string
	env           []string // NAME=VALUE, or NAME
}

func (f *processFlags) add(fs *flag.FlagSet) {
	addVariable := func(v string) error {
		if name, _, _ := strings.Cut(v, "="); name == "" || !utf8.ValidString(v) {
			return errors.New("want NAME=VALUE or NAME, in UTF-8")
		}
		f.env = append(f.env, v)
		return nil
	}
	fs.StringVar(&f.user, "u", "", "run the command as this `user` of the image, optionally with :GROUP")
	fs.StringVar(&f.user, "user", "", "the same as -u `user`")
	fs.StringVar(&f.workdir, "w", "", "run the command in this `directory`")
	fs.StringVar(&f.workdir, "workdir", "", "the same as -w `directory`")
	fs.Func("e", "set a `variable`, as NAME=VALUE, or as NAME to pass on your own; may be repeated", addVariable)
	fs.Func("env", "the same as -e `variable`", addVariable)
}

func (f *processFlags) given() bool { return f.user != "" || f.workdir != "" || len(f.env) > 0 }

// start keeps the last value of each variable.
func (f *processFlags) start(env *Env, command []string) *session.Start {
	variables := map[string]string{}
	for _, v := range f.env {
		if name, _, hasValue := strings.Cut(v, "="); hasValue {
			variables[name] = v
		} else if value := env.Getenv(name); value != "" {
			variables[name] = name + "=" + value
		}
	}
	return &session.Start{
		Command: command, User: f.user, Workdir: f.workdir, Env: slices.Sorted(maps.Values(variables)),
	}
}

func jobExec() *Command {
	return &Command{
		Noun: "job", Verb: "exec", Args: "JOB TASK COMMAND [ARG ...]", Short: "run a command inside a running task",
		Long: `The command runs as the task's user, with the task's files, environment and limits.
With --program it gets the user, files and environment of that sidecar, or of that program of before while it runs.
It gets a terminal with -t, and when dcctl is typed at a prompt without redirections. Enter, ~ and . then hang up.
With plain tools: exec 3<>/dc/jobs/JOB/tasks/TASK/exec; echo COMMAND >&3; cat <&3`,
		Example: "dcctl job exec web 0 ps ax\ndcctl job exec -t web 0 bash\ndcctl job exec -i web 0 sh < look.sh\n" +
			"tar c site | dcctl job exec --stream web 0 tar x\ndcctl job exec --program proxy web 0 nginx -s reload",
		Exits: ", otherwise the exit status of the command",
		Flags: func(fs *flag.FlagSet) any {
			o := &execOptions{}
			o.terminal.add(fs)
			o.process.add(fs)
			fs.StringVar(&o.program, "program", "", "run the command inside the task's program with this `name`")
			fs.BoolVar(&o.terminal.always, "it", false, "the same as -t")
			fs.BoolVar(&o.input, "i", false, "read all of standard input (at most 1 MiB) and pass it to the command")
			fs.BoolVar(&o.stream, "stream", false, "pass standard input to the command as it arrives, without a limit")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) > 2 && args[2] == "--" {
				args = slices.Delete(args, 2, 3)
			}
			if len(args) < 3 {
				return usagef("job exec needs a job, a task and a command")
			}
			return opts.(*execOptions).run(ctx, env, args)
		},
	}
}

func (o *execOptions) run(ctx context.Context, env *Env, args []string) error {
	terminal, err := o.terminal.choose(env.typedAtPrompt())
	if err != nil {
		return err
	}
	if o.process.given() { // only a session takes them
		streams := *env
		if !terminal && !o.stream && !o.input {
			streams.Stdin = strings.NewReader("")
		}
		start := o.process.start(env, args[2:])
		start.Program = o.program
		return streams.runSession(ctx, args[0], args[1], start, terminal)
	}
	if terminal || o.stream {
		err := env.runSession(ctx, args[0], args[1], &session.Start{Command: args[2:], Program: o.program}, terminal)
		if o.terminal.always || o.stream || !errors.Is(err, errors.ErrUnsupported) { // else the task is one of 0.11
			return err
		}
	}
	return until(ctx, func() error { return o.runPlain(env.withInterruptibleInput(ctx), args) })
}

// runPlain uses the task's file exec.
func (o *execOptions) runPlain(env *Env, args []string) error {
	request := &work.Exec{Command: args[2:], Program: o.program}
	dir, err := env.ownJobDir(args[0])
	if err == nil && o.input {
		if request.Stdin, err = io.ReadAll(io.LimitReader(env.Stdin, dc.MiB+1)); len(request.Stdin) > dc.MiB {
			err = usagef("standard input exceeds 1 MiB; pass it through /dc/data")
		}
	}
	if err != nil {
		return err
	}
	f, err := os.OpenFile(dir+"/tasks/"+args[1]+"/exec", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	err = json.NewEncoder(f).Encode(request)
	for answers := json.NewDecoder(f); err == nil; {
		var out work.ExecOutput
		err = answers.Decode(&out)
		_, _ = env.Stderr.Write(out.Stderr)
		_, failed := env.Stdout.Write(out.Stdout)
		if err = cmp.Or(err, failed); out.Exit != nil {
			return exitError(*out.Exit)
		}
	}
	return err
}
