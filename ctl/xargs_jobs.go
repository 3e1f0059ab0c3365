package ctl

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
)

const (
	// A page is a file with the commands of up to pageTasks tasks. Each of them reads all of it.
	pageTasks   = 64
	pageBytes   = 256 * dc.KiB
	pageWriters = 16
)

// pageScript runs a task's command, which replaces the shell. It goes on only if the page could not be read.
const pageScript = `for _ in 1 2 3; do command . "$DC_ROOT/$1.$((DC_INDEX / $2))"; sleep 1; done; exit 126`

// identity is the same for runs that do the same, from whichever mount.
func (r *xargsRun) identity() string {
	sum := sha256.New()
	fmt.Fprintf(sum, "%q %q %d", r.template.words, r.workdir, r.perTask)
	for _, item := range r.items {
		item = r.template.mark(item)
		fmt.Fprintf(sum, " %d:%s", len(item), item)
	}
	for task, start := range r.starts[:r.tasks()] {
		if start != task*r.perTask { // where a batch is divided depends on the mount
			fmt.Fprintf(sum, " %d", start)
		}
	}
	return fmt.Sprintf("xargs-%.12x", sum.Sum(nil))
}

// runJobs takes what the jobs of an interrupted run have done, and then submits jobs for the other tasks.
func (r *xargsRun) runJobs(ctx context.Context) error {
	r.out.progress.base = r.done()
	for _, job := range r.state.Jobs {
		tasks, err := r.state.tasksOf(job)
		if len(tasks) > 0 && slices.Max(tasks) >= r.state.Printed {
			err = r.follow(ctx, job, tasks, true)
		}
		if err != nil {
			return err
		}
	}
	for r.out.progress.base = r.done(); r.state.Printed < r.tasks(); {
		var tasks []int
		for task := r.state.Printed; task < r.tasks() && len(tasks) < dc.MaxJobTasks; task++ {
			if r.held[task] == nil {
				tasks = append(tasks, task)
			}
		}
		job := randomName("xargs")
		if err := r.submit(ctx, job, tasks); err != nil {
			return err
		}
		if err := r.follow(ctx, job, tasks, false); err != nil {
			return err
		}
		if r.state.Printed <= slices.Max(tasks) {
			return errors.New("somebody has stopped tasks of the job " + job)
		}
	}
	return nil
}

func (r *xargsRun) submit(ctx context.Context, job string, tasks []int) error {
	longest := 0
	for _, task := range tasks {
		longest = max(longest, len(r.template.line(r.itemsOf(task))))
	}
	pages, perPage := r.state.dir.path+"/"+job, min(max(1, pageBytes/longest), pageTasks)
	writers, writing := errgroup.WithContext(ctx)
	writers.SetLimit(pageWriters)
	writers.Go(func() error { return r.state.addJob(job, tasks) })
	for first := 0; first < len(tasks) && writing.Err() == nil; first += perPage {
		text := r.page(first, tasks[first:min(first+perPage, len(tasks))])
		writers.Go(func() error { return os.WriteFile(fmt.Sprint(pages, ".", first/perPage), text, 0o600) })
	}
	if err := cmp.Or(writers.Wait(), ctx.Err()); err != nil {
		return err
	}
	inMount := strings.TrimPrefix(pages, r.area.mount+"/")
	spec := &shellSpec{
		Name: job, Type: "batch", Count: len(tasks), Parallel: r.parallel, Retries: r.retries,
		Command: []string{"/bin/sh", "-c", pageScript, "xargs", inMount, fmt.Sprint(perPage)},
		CPU:     r.cpu, Memory: r.memory, OOM: "fail", Constraints: splitConstraints(r.where), Spread: "node",
	}
	if r.timeout > 0 {
		spec.Time = r.timeout.String()
	}
	_, err := spec.submit(ctx, *r.env)
	return err
}

// page is one case statement, so a shell that has read only a part of it runs none of the commands.
func (r *xargsRun) page(firstIndex int, tasks []int) (text []byte) {
	if r.workdir != "" {
		text = fmt.Appendf(text, "cd %s || return\n", r.template.quote(rootMark+"/"+r.workdir))
	}
	text = append(text, "case $DC_INDEX in "...)
	for i, task := range tasks {
		text = fmt.Appendf(text, "%d) %s;; ", firstIndex+i, r.template.line(r.itemsOf(task)))
	}
	return append(text, "esac\n"...)
}

// follow takes the results of a job, whose task i is tasks[i] of the run.
func (r *xargsRun) follow(ctx context.Context, job string, tasks []int, resumed bool) error {
	dir, failedBefore := r.state.jobDir(job), r.state.Failed
	return followResults(ctx, dir, func(t *taskResult) error {
		unreadable := t.Stdout.Error != "" || t.Stderr.Error != ""
		if t.State == "stopped" || resumed && unreadable || t.Task >= len(tasks) || tasks[t.Task] < r.state.Printed {
			return nil
		}
		return r.take(ctx, tasks[t.Task], t)
	}, func(s *jobStatus, idle time.Duration) error {
		failed := failedBefore + s.Failed
		if resumed { // some of them may be counted already
			failed = r.state.Failed
		}
		r.out.explainIdle(dir, idle)
		r.out.showProgress(r.done(), r.tasks(), s.Running, failed)
		r.state.checkpoint()
		return nil
	})
}
