package jobfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/ownname"
	"missingos/srv/dc/work"
)

// A job is the directory of one run.
type job struct {
	synth.Dir
	room   *room
	record *work.Job // as it was looked up
	id     uint64
}

func jobKey(j *work.Job, inRuns bool) string {
	if inRuns {
		return fmt.Sprintf("%s/%s@%d/runs/%d", base, j.Name, j.Id, j.Run)
	}
	return fmt.Sprintf("%s/%s@%d", base, j.Name, j.Id)
}

func (r *room) job(record *work.Job, inRuns bool) synth.Dir {
	j, k := &job{room: r, record: record, id: record.Id}, jobKey(record, inRuns)
	spec := j.version(k+"/spec", 0, specText)
	status, statusJSON := synth.Status(k+"/status", j.status)
	children := []synth.Named{
		{Name: "status", Node: outcome{status, j}},
		{Name: "status.json", Node: outcome{statusJSON, j}},
		{Name: "ctl", Node: synth.Ctl(k+"/ctl", synth.CtlSpec{Path: base + "/" + record.Name + "/ctl", Attr: j.owned(0o644), Commands: j.verbs()})},
		{Name: "events", Node: stream(j, k+"/events", synth.Attr{}, j.events)},
		{Name: "log", Node: j.log(k + "/log")},
		{Name: "ps", Node: table(k+"/ps", "task state node pid attempt version ready exit started reason", j.ps)},
		{Name: "results", Node: stream(j, k+"/results", j.owned(0o400), j.results)},
		{Name: "spec.yaml", Node: j.version(k+"/spec.yaml", 0, specYAML)},
		{Name: "tasks", Node: numbered{synth.Static(k + "/tasks"), true, j.listTasks, j.findTask}},
		{Name: "versions", Node: numbered{synth.Static(k + "/versions"), false, j.listVersions, j.findVersion}},
		{Name: "wait", Node: stream(j, k+"/wait", synth.Attr{}, j.wait)},
		{Name: "warnings", Node: j.version(k+"/warnings", 0, specWarnings)},
		{Name: "why", Node: value(k+"/why", j.why)},
	}
	if !inRuns {
		spec = updatable{spec, r.submission(k+"/spec", record.Name)}
		children = append(children, synth.Named{Name: "runs", Node: numbered{synth.Static(k + "/runs"), true, j.listRuns, j.findRun}})
	}
	j.Dir = synth.Static(k, append(children, synth.Named{Name: "spec", Node: spec})...)
	return j
}

func (j *job) owned(mode uint32) synth.Attr {
	return synth.Attr{Mode: mode, UID: j.record.Owner.GetUid(), GID: j.record.Owner.GetGid(), ModTime: when(j.record.SubmittedMs)}
}

func (j *job) Attr(context.Context) (synth.Attr, error) {
	a := j.owned(0o755)
	a.IsDir = true
	return a, nil
}

// isCaller tells whether one of the job's own tasks is asking.
func (j *job) isCaller(ctx context.Context) bool {
	who, _ := dc.PrincipalOf(ctx)
	return who.Job == j.record.Name && !j.record.Ended()
}

// checkMeant refuses the outcome of a colleague's job to a user who has submitted one of the same name. A script that
// copies a spec to new does not learn the name that it got, and would take that outcome for its own.
func (j *job) checkMeant(ctx context.Context) error {
	who, _ := dc.PrincipalOf(ctx)
	if who.UID == 0 || who.UID == j.record.Owner.GetUid() {
		return nil
	}
	name := ownname.Of(j.record.Name, who.UID)
	if own, err := j.room.jobs.Named(ctx, name); err == nil && own.Owner.GetUid() == who.UID {
		return dc.Errorf(dc.Denied, "job.read", j.record.Name,
			"this is the job of user %d, and yours of that name is %s", j.record.Owner.GetUid(), name)
	} else if dc.KindOf(err) == dc.Unavailable || ctx.Err() != nil {
		return err
	}
	return nil
}

// An outcome is a file whose open is subject to checkMeant. It can be listed all the same.
type outcome struct {
	synth.File
	of *job
}

func (o outcome) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if err := o.of.checkMeant(ctx); err != nil {
		return nil, err
	}
	return o.File.Open(ctx, flags)
}

func (j *job) status(ctx context.Context) ([]synth.Pair, error) {
	s, err := j.room.jobs.Job(ctx, j.id)
	if err != nil {
		return nil, err
	}
	pairs := append([]synth.Pair{
		{Key: "phase", Value: phase(s)},
		{Key: "type", Value: s.Type()},
		{Key: "desired", Value: s.Count},
		{Key: "running", Value: s.Running},
		{Key: "ready", Value: s.Ready},
		{Key: "starting", Value: s.Active() - s.Running},
		{Key: "pending", Value: s.Pending()},
		{Key: "succeeded", Value: s.Succeeded},
		{Key: "failed", Value: s.Failed},
		{Key: "stopped", Value: s.Stopped},
		{Key: "version", Value: s.Version},
		{Key: "update", Value: work.Word(s.Update)},
		{Key: "outdated", Value: s.Active() - s.Placed[s.Effective]},
		{Key: "reason", Value: oneLine.Replace(s.Reason)},
		{Key: "run", Value: s.Run},
		{Key: "id", Value: s.Id},
		{Key: "submitted", Value: when(s.SubmittedMs)},
		{Key: "ended", Value: when(s.EndedMs)},
		{Key: "owner", Value: s.Owner.GetUid()},
	}, stagePairs(s.Stages)...)
	if s.Pulling != "" {
		pairs = append(pairs, synth.Pair{Key: "pulling", Value: s.Pulling})
	}
	if who, _ := dc.PrincipalOf(ctx); len(s.StepImages) > 0 && (who.UID == 0 || who.UID == s.Owner.GetUid()) {
		pairs = append(pairs, synth.Pair{Key: "images", Value: strings.Join(s.StepImages, " ")})
	}
	if s.OutOfMemory > 0 {
		pairs = append(pairs, synth.Pair{Key: "oom", Value: s.OutOfMemory})
	}
	if h := s.Health; h.GetFailures() > 0 {
		pairs = append(pairs, synth.Pair{Key: "failures", Value: h.Failures})
	}
	if h := s.Health; h.GetProblem() != "" {
		pairs = append(pairs, synth.Pair{Key: "problem", Value: h.Problem}, synth.Pair{Key: "detail", Value: h.Detail})
	}
	return pairs, nil
}

func phase(j *work.Job) string {
	if j.Paused {
		return "paused"
	}
	return work.Word(j.Phase)
}

func (j *job) why(ctx context.Context) ([]byte, error) {
	text, err := j.room.jobs.Why(ctx, j.id)
	return []byte(text), err
}

// version is a spec, for 0 the latest. It may hold secrets.
func (j *job) version(key string, number uint32, show func(*work.Version) ([]byte, error)) synth.File {
	if number == 0 {
		number = j.record.Version
	}
	read := func(ctx context.Context) ([]byte, error) {
		found, err := j.room.jobs.Versions(ctx, j.id, number)
		switch {
		case err != nil:
			return nil, err
		case len(found) == 0:
			return nil, dc.Errorf(dc.NotFound, "job.read", j.record.Name, "version %d is not kept", number)
		}
		return show(found[0])
	}
	size := func(ctx context.Context) (int64, error) {
		text, err := read(ctx)
		if errors.Is(err, dc.Denied) { // it can be listed all the same
			return 0, nil
		}
		return int64(len(text)), err
	}
	return synth.Value(key, synth.ValueSpec{Attr: j.owned(0o400), Read: read, Size: size})
}

func specText(v *work.Version) ([]byte, error) { return v.Spec, nil }

func specYAML(v *work.Version) ([]byte, error) {
	spec, err := jobspec.ParseKept(v.Spec, v.Sbatch)
	if err != nil {
		return nil, err
	}
	return spec.YAML(), nil
}

func specWarnings(v *work.Version) (text []byte, _ error) {
	lines := v.Warnings
	if len(lines) == 0 { // none are kept while a node runs 0.11
		lines = jobspec.Warnings(v.Spec, v.Sbatch)
	}
	for _, line := range lines {
		text = fmt.Appendln(text, line)
	}
	return text, nil
}

// updatable is written as `new` is: half a spec must not be rolled out.
type updatable struct {
	synth.File
	submission synth.File
}

func (u updatable) Attr(ctx context.Context) (synth.Attr, error) {
	a, err := u.File.Attr(ctx)
	a.Mode |= 0o200
	return a, err
}

// SetAttr changes nothing, so that copy functions which set mode and times do not fail after the update has begun.
func (updatable) SetAttr(context.Context, *uint32, *uint32, *uint32, *time.Time) error { return nil }

func (u updatable) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	if flags&unix.O_ACCMODE == unix.O_RDONLY {
		return u.File.Open(ctx, flags)
	}
	return u.submission.Open(ctx, flags)
}

func (j *job) listVersions(ctx context.Context, _ uint32, _ int) (numbers []uint32, err error) {
	versions, err := j.room.jobs.Versions(ctx, j.id, 0)
	for _, v := range versions {
		numbers = append(numbers, v.Number)
	}
	return numbers, err
}

func (j *job) findVersion(_ context.Context, key string, n uint32) (synth.Node, error) {
	if n == 0 {
		return nil, nil
	}
	return j.version(key, n, specText), nil // its size tells if it is there
}

func (j *job) otherRuns(ctx context.Context) ([]*work.Job, error) {
	runs, err := j.room.jobs.Runs(ctx, j.record.Name)
	return slices.DeleteFunc(runs, func(run *work.Job) bool { return run.Id == j.id }), err
}

func (j *job) listRuns(ctx context.Context, _ uint32, _ int) (numbers []uint32, err error) {
	runs, err := j.otherRuns(ctx)
	for _, run := range runs {
		numbers = append(numbers, run.Run)
	}
	return numbers, err
}

func (j *job) findRun(ctx context.Context, _ string, n uint32) (synth.Node, error) {
	runs, err := j.otherRuns(ctx)
	if i := slices.IndexFunc(runs, func(run *work.Job) bool { return run.Run == n }); i >= 0 {
		return j.room.job(runs[i], true), nil
	}
	return nil, err
}
