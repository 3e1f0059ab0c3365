package ctl

import (
	"context"
	"path/filepath"
)

func debugCommands() []*Command {
	return []*Command{
		debugFreeze(),
		debugThaw(),
		debugWhen(),
		debugReport("status", "show whether a job is frozen",
			"Prints the state, since when and why, the skew between the tasks, and those that did not answer."),
		debugReport("stacks", "show the stacks of all threads of a job",
			"Prints equal stacks once, with their tasks. The job may be running or frozen, and is not stopped."),
		debugCore(),
		debugReport("waits", "show what a job's tasks wait for, and find deadlocks",
			"Prints a line for each wait: a lock and its holders, a queue or stream, or a socket and its peer.\n"+
				"A cycle is a line that starts with \"deadlock\". The job may be running or frozen."),
		debugAttach(),
	}
}

// debugReport is the command that prints /dc/debug/JOB/FILE, or FILE.json.
func debugReport(file, short, long string) *Command {
	return &Command{
		Noun: "debug", Verb: file, Args: "JOB", Short: short,
		Long: long + "\nWith plain tools: cat /dc/debug/JOB/" + file, Example: "dcctl debug " + file + " web",
		Run: func(ctx context.Context, env *Env, _ any, args []string) error {
			if len(args) != 1 {
				return usagef("debug %s needs one job", file)
			}
			return env.printDebugFile(ctx, args[0], file)
		},
	}
}

func (e *Env) printDebugFile(ctx context.Context, job, file string) error {
	if _, err := e.jobDir(job); err != nil {
		return err
	}
	if e.JSON {
		file += ".json"
	}
	return until(ctx, func() error { return e.copyOut(filepath.Join("debug", job, file)) })
}

// debugDir is the path of /dc/debug/JOB. It fails if there is no such job.
func (e *Env) debugDir(job string) (string, error) {
	if _, err := e.jobDir(job); err != nil {
		return "", err
	}
	return e.inTree(filepath.Join("debug", job))
}
