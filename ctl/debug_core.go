package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

func debugCore() *Command {
	return &Command{
		Noun: "debug", Verb: "core", Args: "JOB [TASK]", Short: "write core files of a job's tasks",
		Long: "Freezes each task while its cores are written, and then prints the paths of the job's or the task's " +
			"cores. Open one with gdb PROGRAM PATH on any node, and remove it with rm.\n" +
			"With plain tools: echo core TASK > /dc/debug/JOB/ctl; ls /dc/debug/JOB/cores",
		Example: "dcctl debug core web 2",
		Run:     runDebugCore,
	}
}

func runDebugCore(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) < 1 || len(args) > 2 {
		return usagef("debug core needs one job, and takes one task")
	}
	task := ""
	if len(args) == 2 {
		index, err := strconv.ParseUint(args[1], 10, 32)
		if err != nil {
			return usagef("%q is not the index of a task", args[1])
		}
		task = fmt.Sprint(index)
	}
	dir, err := env.debugDir(args[0])
	if err != nil {
		return err
	}
	// Errors of the first seconds come from the write. After EBUSY they come as files.
	written := make(chan error, 1)
	go func(result chan<- error) { result <- tellJob(dir, "core "+task) }(written)
	progress := newProgressLine(env)
	defer progress.clear()
	pending := map[string]bool{}
	for busy := false; ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		case err := <-written:
			if written, busy = nil, errors.Is(err, syscall.EBUSY); err != nil && !busy {
				return err
			}
		}
		files, err := listCores(filepath.Join(dir, "cores"), task)
		if err != nil {
			return err
		}
		for _, index := range files.partial {
			pending[index] = true
		}
		if written == nil && len(files.partial) == 0 {
			progress.clear()
			return cmp.Or(files.print(env, busy), files.expect(pending))
		}
		progress.show(len(files.tasks)-len(files.partial), len(files.tasks), "tasks written")
	}
}

type coreListing struct {
	cores, errors []string // paths
	tasks         map[string]bool
	partial       []string // of the tasks
}

// listCores lists the files of one task, or of all if task is empty.
func listCores(dir, task string) (l coreListing, err error) {
	entries, err := os.ReadDir(dir)
	l.tasks = map[string]bool{}
	for _, e := range entries {
		index, suffix, _ := strings.Cut(e.Name(), ".")
		if task != "" && index != task {
			continue
		}
		switch l.tasks[index] = true; suffix {
		case "partial":
			l.partial = append(l.partial, index)
		case "error":
			l.errors = append(l.errors, filepath.Join(dir, e.Name()))
		default:
			l.cores = append(l.cores, filepath.Join(dir, e.Name()))
		}
	}
	return l, err
}

func (l coreListing) print(env *Env, withErrors bool) error {
	for _, path := range l.cores {
		if env.JSON {
			quoted, _ := json.Marshal(path)
			fmt.Fprintf(env.Stdout, "{\"path\":%s}\n", quoted)
		} else {
			fmt.Fprintln(env.Stdout, path)
		}
	}
	if withErrors && len(l.errors) > 0 {
		reason, err := os.ReadFile(l.errors[0])
		return cmp.Or(err, fmt.Errorf("%s: %s", l.errors[0], strings.TrimSpace(string(reason))))
	}
	return nil
}

// expect fails if one of the tasks has no file at all.
func (l coreListing) expect(tasks map[string]bool) error {
	for index := range tasks {
		if !l.tasks[index] {
			return fmt.Errorf("the node of task %s stopped answering while it wrote the core", index)
		}
	}
	return nil
}
