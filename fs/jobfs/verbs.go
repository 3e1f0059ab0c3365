package jobfs

import (
	"context"
	"strconv"
	"strings"
	"unicode/utf8"

	"missingos/fs/synth"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
)

// What may follow a verb.
const (
	nothing  = ""
	aSignal  = "SIGNAL"
	aCount   = "N"
	aVersion = "[VERSION]"
	aTask    = "TASK"
)

func (j *job) verbs() []synth.Command {
	rollback := j.verb("rollback", work.Control_ROLLBACK, aVersion, nil)
	rollback.CheckBare = j.checkRollback
	return append(j.taskVerbs(nil),
		synth.Command{Name: "chown", Usage: "USER", Do: j.chown}, synth.Command{Name: "rerun", Do: j.rerun},
		j.verb("start", work.Control_START, nothing, nil), j.verb("scale", work.Control_SCALE, aCount, nil),
		j.verb("resume", work.Control_RESUME, nothing, nil), synth.Command{Name: "pin", Usage: "IMAGE", Do: j.pin},
		rollback, j.verb("promote", work.Control_PROMOTE, nothing, nil),
		j.verb("pause", work.Control_PAUSE, nothing, nil), j.verb("thaw", work.Control_THAW, nothing, nil), j.verb("drain-task", work.Control_MOVE, aTask, nil))
}

// checkRollback returns the refusals of a rollback without a version that follow from the job's record. The state
// machine decides when the command runs.
func (j *job) checkRollback(ctx context.Context) error {
	now, err := j.room.jobs.Job(ctx, j.id)
	if err != nil {
		return err
	}
	refuse := func(kind dc.Kind, why string) error { return dc.Errorf(kind, "job.control", now.Name, "%s", why) }
	keepsVersions := now.Kind.Endless() || now.Kind == work.Job_CRON
	switch {
	case now.Phase == work.Job_STOPPING:
		return refuse(dc.Busy, "the job is stopping")
	case now.Ended() && (!keepsVersions || j.room.formats.Check(dc.Format016) != nil):
		return refuse(dc.Invalid, "the job has ended; start it first")
	case now.Pull != 0 || now.Stable != now.Effective: // the rollback ends this update
	case now.Reason != "" && !now.Ended():
		return refuse(dc.Invalid,
			"the update that failed has been rolled back already; to go further, name one of versions/")
	case now.Version <= 1:
		return refuse(dc.Invalid, "there is no version to go back to; see versions/")
	}
	return nil
}

// rerun is a start that also keeps the versions of a service of Compose. It is no word after start, since a bare start
// would then wait for more. It needs no format gate: the leader ignores the number until the format allows it.
func (j *job) rerun(ctx context.Context, args []string) error {
	if len(args) != 0 {
		return dc.Errorf(dc.Invalid, "", "", "want: rerun")
	}
	return j.room.jobs.Control(ctx, &work.Control{Job: j.id, Verb: work.Control_START, Number: 1})
}

func (j *job) pin(ctx context.Context, args []string) error {
	if len(args) != 1 || !utf8.ValidString(args[0]) {
		return dc.Errorf(dc.Invalid, "", "", "want: pin NAME[:TAG]@DIGEST")
	}
	return j.room.jobs.Control(ctx, &work.Control{Job: j.id, Verb: work.Control_PIN_IMAGE, Image: args[0]})
}

func (j *job) chown(ctx context.Context, args []string) error {
	if len(args) != 1 {
		return dc.Errorf(dc.Invalid, "", "", "expected the name of one user")
	}
	if err := policy.CheckName(args[0]); err != nil {
		return err
	}
	return j.room.jobs.Chown(ctx, j.id, args[0])
}

// taskVerbs are those of one task, or for nil of all.
func (j *job) taskVerbs(task *uint32) []synth.Command {
	return []synth.Command{
		j.verb("stop", work.Control_STOP, nothing, task), j.verb("kill", work.Control_KILL, nothing, task),
		j.verb("restart", work.Control_RESTART, nothing, task), j.verb("signal", work.Control_SIGNAL, aSignal, task),
	}
}

func (j *job) verb(name string, verb work.Control_Verb, takes string, task *uint32) synth.Command {
	return synth.Command{Name: name, Usage: takes, Do: func(ctx context.Context, args []string) error {
		n, ok := argument(takes, strings.Join(args, " "))
		if !ok {
			return dc.Errorf(dc.Invalid, "", "", "want: %s", strings.TrimSpace(name+" "+takes))
		}
		c := &work.Control{Job: j.id, Verb: verb, Number: n, Task: task}
		if takes == aTask {
			c.Task = &n
		}
		return j.room.jobs.Control(ctx, c)
	}}
}

func argument(takes, word string) (_ uint32, ok bool) {
	switch {
	case word == "":
		return 0, takes == nothing || takes == aVersion
	case takes == aSignal:
		n, ok := jobspec.ParseSignal(word)
		return uint32(n), ok
	}
	n, err := strconv.ParseUint(word, 10, 31)
	return uint32(n), err == nil && takes != nothing
}
