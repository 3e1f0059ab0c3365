package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
)

const (
	// A page is a file with the commands of pageTasks tasks. Each of them reads all of it, so a command of more than
	// maxPagedBytes has a file of its own.
	pageTasks     = 64
	maxPagedBytes = 4 * dc.KiB
	pageWriters   = 16
)

// pageScript runs a task's command, which replaces the shell. It goes on only if the page could not be read.
const pageScript = `for _ in 1 2 3; do command . "$1.$((DC_INDEX / $2))"; sleep 1; done; exit 126`

// One of these comes before pageScript, and makes $1 an absolute path. The second leads it through a descriptor of the
// directory, which must have the inode number $3.
const (
	findPagesScript = `set -- "$DC_ROOT/$1" $2; `
	holdPagesScript = `for _ in 1 2 3; do command exec 9<"$DC_ROOT/${1%/*}/." && break; sleep 1; done
set -- "/proc/self/fd/9/${1##*/}" $2 $3 $(ls -di /proc/self/fd/9/.)
[ "$3" = "${4-}" ] || { echo "` + scratchReplaced + `" >&2; exit 126; }
`
	scratchReplaced = "dcctl: the temporary directory has been moved or replaced (see --state-dir)"
)

// An xargsJob is submitted with the tasks that have been read, and grows by those that follow while it runs.
type xargsJob struct {
	name    string
	tasks   []int // of the run, by their index in the job
	next    int   // the first of the tasks that follow those
	added   int   // how many of them have their commands stored
	count   int   // how many tasks the job is known to have
	resumed bool
}

func (j *xargsJob) size() int { return len(j.tasks) + j.added }

// task gives the number in the run of the job's task with this index.
func (j *xargsJob) task(index int) int {
	if index < len(j.tasks) {
		return j.tasks[index]
	}
	return j.next + index - len(j.tasks)
}

// runJobs takes what the jobs of an interrupted run have done, and then runs the other tasks. Only one job runs at a
// time, so that its limit of parallel tasks is that of the run.
func (r *xargsRun) runJobs(ctx context.Context) error {
	r.out.progress.base = r.done()
	for _, name := range r.state.Jobs {
		job, err := r.state.loadJob(name)
		if err == nil && job != nil && job.task(job.size()-1) >= r.state.Printed {
			err = r.follow(ctx, job)
		}
		if err != nil {
			return err
		}
	}
	for r.out.progress.base = r.done(); !r.finished(); {
		if len(r.held) == 0 && len(r.state.Jobs) > 0 {
			if err := r.state.retireJobs(); err != nil {
				return err
			}
		}
		r.out.progress.clear()
		input, err := r.queue.await(ctx, func(s queueStatus) bool { return s.count > r.state.Printed })
		if err != nil || input.count == r.state.Printed {
			return err
		}
		r.discardEarlier()
		job, err := r.submit(ctx, input.count)
		if err == nil {
			err = r.follow(ctx, job)
		}
		if err != nil {
			return err
		}
		if r.state.Printed <= job.task(job.count-1) {
			return errors.New("somebody has stopped tasks of the job " + job.name)
		}
	}
	return nil
}

// submit starts a job with the tasks before end that have not ended, or as many as a job can have.
func (r *xargsRun) submit(ctx context.Context, end int) (*xargsJob, error) {
	job := &xargsJob{name: randomName("xargs"), next: r.state.Printed}
	for ; job.next < end && job.count < dc.MaxJobTasks; job.next++ {
		if r.held[job.next] == nil {
			job.tasks, job.count = append(job.tasks, job.next), job.count+1
		}
	}
	r.recordInput(job.next)
	if err := r.writePages(ctx, job, 0, func() error { return r.state.addJob(job) }); err != nil {
		return nil, err
	}
	inMount := strings.TrimPrefix(r.state.dir.named, r.area.mount+"/") + "/" + job.name
	script := findPagesScript + pageScript
	if r.area.mayBeReplaced() {
		script = holdPagesScript + pageScript
	}
	spec := &shellSpec{
		Name: job.name, Type: "batch", Count: job.count, Parallel: r.parallel, Retries: r.retries,
		Command: []string{"/bin/sh", "-c", script, "xargs", inMount, fmt.Sprint(pageTasks), fmt.Sprint(r.state.dir.ino)},
		CPU:     r.cpu, Memory: r.memory, OOM: "fail", Constraints: splitConstraints(r.where), Spread: "node",
	}
	if r.timeout > 0 {
		spec.Time = r.timeout.String()
	}
	_, err := spec.submit(ctx, *r.env)
	return job, err
}

// grow gives a running job the tasks that have been read since.
func (r *xargsRun) grow(ctx context.Context, job *xargsJob) error {
	input := r.queue.status()
	if input.err != nil {
		return input.err
	}
	r.discardEarlier()
	if from, added := job.size(), min(input.count-job.next, dc.MaxJobTasks-len(job.tasks)); added > job.added {
		job.added = added
		r.recordInput(job.next + added)
		if err := r.writePages(ctx, job, from, r.state.save); err != nil {
			return err
		}
	}
	// If this fails, as when the job has just ended, the next call or the next job takes the tasks.
	scale := func() error { return tellJob(r.state.jobDir(job.name), fmt.Sprint("scale ", job.size())) }
	if job.count < job.size() && until(ctx, scale) == nil {
		job.count = job.size()
	}
	return nil
}

// writePages stores the commands of a job from one index on, and calls save meanwhile.
func (r *xargsRun) writePages(ctx context.Context, job *xargsJob, from int, save func() error) error {
	writers, writing := errgroup.WithContext(ctx)
	writers.SetLimit(pageWriters)
	writers.Go(save)
	// Each addition is one case statement, so a shell that has read only a part of it runs none of the commands.
	add := func(suffix string, cases []byte) {
		text := fmt.Appendf(nil, "case $DC_INDEX in %sesac\n", cases)
		if r.workdir != "" {
			text = fmt.Appendf(nil, "cd %s || return\n%s", r.template.quote(rootMark+"/"+r.workdir), text)
		}
		writers.Go(func() error { return appendToFile(r.state.dir.path+"/"+job.name+suffix, text) })
	}
	var cases []byte
	for index := from; index < job.size() && writing.Err() == nil; index++ {
		line := r.template.line(r.itemsOf(job.task(index)))
		if r.area.mayBeReplaced() {
			line = "exec 9<&-; " + line
		}
		if len(line) > maxPagedBytes {
			add(fmt.Sprint(".task", index), fmt.Appendf(nil, "%d) %s;; ", index, line))
			line = `command . "$1.task$DC_INDEX"`
		}
		cases = fmt.Appendf(cases, "%d) %s;; ", index, line)
		if (index+1)%pageTasks == 0 || index+1 == job.size() {
			add(fmt.Sprint(".", index/pageTasks), cases)
			cases = nil
		}
	}
	return cmp.Or(r.state.dir.withName(writers.Wait()), ctx.Err())
}

func appendToFile(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return cmp.Or(err, f.Close())
}

// follow takes the results of a job, and lets it grow unless an earlier dcctl has submitted it.
func (r *xargsRun) follow(ctx context.Context, job *xargsJob) error {
	dir, failedBefore := r.state.jobDir(job.name), r.state.Failed
	return followResults(ctx, dir, func(t *taskResult) error {
		unreadable := job.resumed && (t.Stdout.Error != "" || t.Stderr.Error != "")
		if t.State == "stopped" || unreadable || t.Task >= job.size() || job.task(t.Task) < r.state.Printed {
			return nil
		}
		return r.take(ctx, job.task(t.Task), t)
	}, func(s *jobStatus, idle time.Duration) error {
		failed := failedBefore + s.Failed
		if job.resumed { // some of them may be counted already
			failed = r.state.Failed
		}
		r.out.explainIdle(dir, idle)
		r.out.showProgress(r.done(), r.tasks(), s.Running, failed)
		if r.state.checkpoint(); job.resumed || isEnd(s.Phase) {
			return nil
		}
		return r.grow(ctx, job)
	})
}
