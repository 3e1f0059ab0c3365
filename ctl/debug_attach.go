package ctl

import (
	"context"
	"flag"
	"strings"

	"missingos/scheduler/driver/session"
)

type attachOptions struct {
	terminal terminalFlags
	process  string
	program  string
}

func debugAttach() *Command {
	return &Command{
		Noun: "debug", Verb: "attach", Args: "JOB TASK [-- COMMAND [ARG ...]]", Short: "run gdb or Delve on a task",
		Long: `Runs a debugger on the task's node, as the task's user. COMMAND is gdb (the default), dlv, or any program
with {pid} among its arguments. It gets a terminal if dcctl has one, and otherwise pipes.
The job may be running or frozen, and is so again afterwards. The task's health checks are suspended meanwhile.
If the task is a shell script, the debugger attaches to the oldest program that the script is running.
With plain tools: cat /dc/jobs/JOB/tasks/TASK/session`,
		Example: "dcctl debug attach web 0\ndcctl debug attach web 0 -- gdb -batch -ex bt\n" +
			"dcctl debug attach --process worker web 2 -- dlv\ndcctl debug attach web 0 -- strace -f -p {pid}\n" +
			"dcctl debug attach --program proxy web 0",
		Exits: ", otherwise the exit status of the debugger", keepDashes: true,
		Flags: func(fs *flag.FlagSet) any {
			o := &attachOptions{}
			o.terminal.add(fs)
			fs.StringVar(&o.process, "process", "", "the process to debug: its `name`, or its pid as in dcctl ps")
			fs.StringVar(&o.program, "program", "", "choose among the processes of the task's program with this `name`")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			o := opts.(*attachOptions)
			if len(args) < 2 || args[0] == "--" || args[1] == "--" || len(args) > 2 && args[2] != "--" {
				return usagef("debug attach needs a job and a task, and -- before a command")
			}
			terminal, err := o.terminal.choose(env.onTerminal())
			if err != nil {
				return err
			}
			if !terminal && env.inBackground() { // as under timeout(1) in a script
				env.Stdin = strings.NewReader("")
			}
			start := &session.Start{Command: args[min(3, len(args)):], Debug: true, Process: o.process}
			start.Program = o.program
			return env.runSession(ctx, args[0], args[1], start, terminal)
		},
	}
}
