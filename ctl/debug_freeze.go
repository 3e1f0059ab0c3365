package ctl

import (
	"context"
	"strings"
)

func debugFreeze() *Command {
	return &Command{
		Noun: "debug", Verb: "freeze", Args: "JOB [DURATION]", Short: "stop all tasks of a job, on all nodes",
		Long: "Returns when the tasks are frozen, and prints the status. They keep their locks and the messages that " +
			"they have taken. The job thaws by itself after DURATION (default 5m); freeze it again for more time.\n" +
			"With plain tools: echo freeze 10m > /dc/debug/JOB/ctl",
		Example: "dcctl debug freeze web 10m",
		Run: func(ctx context.Context, env *Env, _ any, args []string) error {
			if len(args) < 1 || len(args) > 2 {
				return usagef("debug freeze needs one job, and takes one duration")
			}
			line := strings.Join(append([]string{"freeze"}, args[1:]...), " ")
			if err := env.tellDebugger(args[0], strings.ReplaceAll(line, "\n", " ")); err != nil {
				return err
			}
			return env.printDebugFile(ctx, args[0], "status")
		},
	}
}

func debugThaw() *Command {
	return &Command{
		Noun: "debug", Verb: "thaw", Args: "JOB", Short: "let the tasks of a frozen job go on",
		Long: "With plain tools: echo thaw > /dc/debug/JOB/ctl", Example: "dcctl debug thaw web",
		Run: func(_ context.Context, env *Env, _ any, args []string) error {
			if len(args) != 1 {
				return usagef("debug thaw needs one job")
			}
			return env.tellDebugger(args[0], "thaw")
		},
	}
}

func (e *Env) tellDebugger(job, line string) error {
	dir, err := e.debugDir(job)
	if err != nil {
		return err
	}
	return tellJob(dir, line)
}
