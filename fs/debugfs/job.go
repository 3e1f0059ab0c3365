package debugfs

import (
	"context"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/debug/stacks"
)

// A job is /dc/debug/JOB.
type job struct {
	synth.Dir
	Config
	record *work.Job // as it was at the lookup
}

func (j *job) files() []synth.Named {
	return []synth.Named{
		{Name: "ctl", Node: synth.Ctl(j.key("ctl"), synth.CtlSpec{Attr: j.owned(0o600), Commands: j.verbs()})},
		j.report("status", j.status(synth.StatusText)),
		j.report("status.json", j.status(synth.StatusJSON)),
		j.stacksFile("stacks", stacks.Report.Text),
		j.stacksFile("stacks.json", stacks.Report.JSON),
		{Name: "cores", Node: coresDir{j}},
		j.report("waits", j.waits),
		j.report("waits.json", j.waitsJSON),
		j.whenFile(),
	}
}

// stacksFile is not listed, because a read samples every running thread of the job and traces every stopped one.
func (j *job) stacksFile(name string, format func(stacks.Report) []byte) synth.Named {
	file := j.report(name, j.stacks(format))
	file.Hidden = true
	return file
}

func (j *job) verbs() []synth.Command {
	return []synth.Command{
		{Name: "freeze", Usage: "[DURATION]", Do: j.freeze, CheckBare: j.checkLive},
		{Name: "thaw", Do: j.thaw},
		{Name: "core", Usage: "[TASK]", Do: j.core, CheckBare: j.checkRunning},
	}
}

func (j *job) checkLive(ctx context.Context) error {
	switch now, err := j.Client.Jobs.Job(ctx, j.record.Id); {
	case err != nil:
		return err
	case now.Phase == work.Job_STOPPING:
		return dc.Errorf(dc.Busy, "freeze", now.Name, "the job is stopping")
	case now.Ended():
		return dc.Errorf(dc.Invalid, "freeze", now.Name, "the job has ended; start it first")
	}
	return nil
}

func (j *job) checkRunning(ctx context.Context) error {
	placed, err := j.Client.Placement(ctx, j.record.Id)
	if err == nil && len(placed) == 0 {
		return dc.Errorf(dc.Invalid, "core", j.record.Name, "no task is running")
	}
	return err
}

// Name implements synth.IDKeyed.
func (j *job) Name() string { return j.record.Name }

func (j *job) Attr(context.Context) (synth.Attr, error) {
	a := j.owned(0o500)
	a.IsDir = true
	return a, nil
}

func (j *job) key(file string) string { return jobKey(j.record) + "/" + file }

func (j *job) owned(mode uint32) synth.Attr {
	o := j.record.Owner
	return synth.Attr{Mode: mode, UID: o.GetUid(), GID: o.GetGid(), ModTime: time.UnixMilli(j.record.SubmittedMs)}
}

// report is a read-only file that is made when it is read. Its size is 0, so that `ls -l` asks no node.
func (j *job) report(name string, read func(context.Context) ([]byte, error)) synth.Named {
	return synth.Named{Name: name, Node: synth.Value(j.key(name), synth.ValueSpec{
		Attr: j.owned(0o400), Read: read, Size: func(context.Context) (int64, error) { return 0, nil },
	})}
}
