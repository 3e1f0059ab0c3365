package ctl

import (
	"context"
	"flag"
	"io"
	"os"
	"time"
)

func jobLogs() *Command {
	return &Command{
		Noun: "job", Verb: "logs", Args: "JOB [TASK]", Short: "print what a job's tasks wrote",
		Long: "With plain tools: tail -f /dc/jobs/JOB/log, or tasks/TASK/stdout and stderr", Example: "dcctl job logs -f web\ndcctl job logs count 0",
		Flags: func(fs *flag.FlagSet) any { return fs.Bool("f", false, "follow until it has ended") },
		Run:   runJobLogs,
	}
}

func runJobLogs(ctx context.Context, env *Env, follow any, args []string) error {
	if len(args) != 1 && len(args) != 2 {
		return usagef("job logs needs a job and perhaps a task")
	}
	dir, err := env.jobDir(args[0])
	if err != nil {
		return err
	}
	names := []string{"log"}
	if len(args) == 2 {
		dir, names = dir+"/tasks/"+args[1], []string{"stdout", "stderr"}
	}
	var files []*os.File
	for _, name := range names {
		f, err := os.Open(dir + "/" + name)
		if err != nil {
			return err
		}
		defer f.Close()
		files = append(files, f)
	}
	copyAll := func() (err error) {
		for i := 0; i < len(files) && err == nil; i++ {
			_, err = io.Copy([]io.Writer{env.Stdout, env.Stderr}[i], onlyReader{files[i]})
		}
		return err
	}
	if !*follow.(*bool) {
		return copyAll()
	}
	return untilEnd(ctx, dir, copyAll)
}

// untilEnd calls look again and again, the last time after the job or task of a directory has ended.
func untilEnd(ctx context.Context, dir string, look func() error) error {
	for ended := awaitEnd(dir); ; {
		if err := look(); err != nil {
			return err
		}
		select {
		case end := <-ended:
			if end.err != nil {
				return end.err
			}
			return look()
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(lookEvery):
		}
	}
}
