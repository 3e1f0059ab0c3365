package debugfs

import (
	"context"
	"fmt"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/debug"
	"missingos/srv/debug/waits"
	"missingos/srv/debug/when"
)

// Config is what the files need.
type Config struct {
	Client *debug.Client
	Waits  *waits.Client
	When   *when.Client
}

// New returns /dc/debug.
func New(cfg Config) synth.Dir { return &root{cfg} }

type root struct{ Config }

func (r *root) Key() string { return debug.Tree }

func (r *root) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o555}, nil
}

func (r *root) Lookup(ctx context.Context, name string) (synth.Node, error) {
	// As with exec, a task's memory leads to all that the task may reach, and its node does not know the caller's mounts.
	if err := synth.Granted(ctx, ""); err != nil {
		return nil, err
	}
	record, err := r.Client.Jobs.Named(ctx, strings.ToValidUTF8(name, "?"))
	if err == nil && record.Child != 0 { // a cron job has no tasks, but its latest run has
		if run, runErr := r.Client.Jobs.Job(ctx, record.Child); runErr == nil {
			record = run
		} else if dc.KindOf(runErr) == dc.Unavailable {
			err = runErr
		}
	}
	if err != nil {
		return nil, err
	}
	j := &job{Config: r.Config, record: record}
	j.Dir = synth.Static(jobKey(record), j.files()...)
	return j, nil
}

func (r *root) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, err error) {
	jobs, err := r.Client.Jobs.List(ctx, after, limit)
	for _, j := range jobs {
		list = append(list, synth.DirEntry{Name: j.Name, IsDir: true, Key: jobKey(j)})
	}
	return list, err
}

func jobKey(j *work.Job) string { return fmt.Sprintf("%s/%d", debug.Tree, j.Id) }
