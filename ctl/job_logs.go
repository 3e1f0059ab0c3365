package ctl

import (
	"context"
	"flag"
	"io"
	"os"
	"time"
)

type logsOptions struct {
	follow  bool
	program string
}

func jobLogs() *Command {
	return &Command{
		Noun: "job", Verb: "logs", Args: "JOB [TASK]", Short: "print the output of a job's tasks",
		Long: "Without TASK, prints the output of all tasks, with the task's number before each line. With TASK, " +
			"prints that task's standard output and standard error unchanged, also with --json.\n" +
			"The lines of a program in before or sidecars begin with its name. --program prints only those, without " +
			"the name and on standard output.\n" +
			"With plain tools: tail -f /dc/jobs/JOB/log, or /dc/jobs/JOB/tasks/TASK/stdout and stderr",
		Example: "dcctl job logs -f web\ndcctl job logs count 0\ndcctl job logs --program proxy web",
		Flags: func(fs *flag.FlagSet) any {
			o := &logsOptions{}
			fs.BoolVar(&o.follow, "f", false, "follow the output until the job or task ends")
			fs.StringVar(&o.program, "program", "",
				"print only the output of the program with this `name`, or of command")
			return o
		},
		Run: runJobLogs,
	}
}

func runJobLogs(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*logsOptions)
	if len(args) != 1 && len(args) != 2 {
		return usagef("job logs needs a job, and optionally a task")
	}
	dir, err := env.ownJobDir(args[0])
	if err != nil {
		return err
	}
	l := &logs{env: env, dir: dir, names: []string{"log"}}
	if len(args) == 2 {
		l.dir, l.names = dir+"/tasks/"+args[1], []string{"stdout", "stderr"}
	} else if env.JSON {
		l.env = env.withStreams(nil, &jsonLines[logJSON]{to: env.Stdout, object: logObject})
	}
	if o.program != "" {
		if err := l.selectProgram(dir, args[0], o.program); err != nil {
			return err
		}
	}
	defer l.close()
	if !o.follow {
		return l.look()
	}
	return untilEnd(ctx, l.dir, l.look)
}

// logs follows the files of a job or a task. A descriptor stays with one attempt, so they are opened anew for the next.
type logs struct {
	env     *Env
	dir     string
	names   []string
	files   []*os.File
	attempt int

	// With --program:
	programs *programNames
	filter   *programLines
	version  int // for which programs was last read
}

func (l *logs) look() error {
	var now struct{ Attempt, Version int }
	if err := readStatus(l.dir+"/status", &now); err != nil {
		return err
	}
	if l.programs != nil && now.Version != l.version { // an update may have added programs
		if err := l.programs.refresh(); err != nil {
			return err
		}
		l.version = now.Version
	}
	if attempt := max(1, now.Attempt); attempt != l.attempt {
		_ = l.copy() // its node may be gone
		l.close()
		l.attempt = attempt
	}
	for _, name := range l.names[len(l.files):] {
		f, err := os.Open(l.dir + "/" + name)
		if err != nil {
			return err
		}
		l.files = append(l.files, f)
	}
	return l.copy()
}

func (l *logs) copy() (err error) {
	for i := 0; i < len(l.files) && err == nil; i++ {
		_, err = io.Copy([]io.Writer{l.env.Stdout, l.env.Stderr}[i], onlyReader{l.files[i]})
	}
	return err
}

func (l *logs) close() {
	for _, f := range l.files {
		f.Close()
	}
	if l.files = nil; l.filter != nil {
		_ = l.filter.flush() // only the end of a line is lost
	}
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
