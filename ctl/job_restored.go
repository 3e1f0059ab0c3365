package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"missingos/ctl/internal/compose"
	"missingos/srv/dc/ownname"
	"missingos/srv/dc/retry"
	"missingos/srv/s3state"
)

// This file resumes jobs in order (docs/design/jobs.md#resuming-after-a-restore).

const (
	// firstNodeTimeout is how long a cluster that has just started may take to have a node for tasks.
	firstNodeTimeout = 15 * time.Second
	// roomTimeout is how long a task of a service may wait for a node before it is reported.
	roomTimeout = 10 * time.Second
)

// What has become of a job. The first three are also states in /dc/jobs/.dc/restored.
const (
	resultStartable = "startable"
	resultBlocked   = "blocked"
	resultSkipped   = "skipped"
	resultStarted   = "started"
	resultWaiting   = "waiting"
	resultPaused    = "paused"
	resultNotReady  = "not-ready"
	resultFailed    = "failed"
)

type restoredJob struct {
	name, kind, dir string
	id              uint64
	after           []string // the jobs that it was waiting for
	needs           []jobNeed
	awaited         bool // it is a service that is to run to its end before another starts

	result, detail string    // no result while it waits for its turn
	coming         bool      // it is a service whose tasks are starting
	status         jobStatus // as last seen
	changed        time.Time // when its tasks last made progress
}

// A jobNeed is a job that comes before another.
type jobNeed struct {
	*restoredJob
	condition string // of depends_on; empty if the job only has to be resumed
	required  bool
}

func (j *restoredJob) isService() bool { return j.kind == "service" || j.kind == "system" }

func (j *restoredJob) hasFailed() bool {
	return j.result == resultBlocked || j.result == resultNotReady || j.result == resultFailed
}

// A resumption is one run of `job start --restored`.
type resumption struct {
	*Env
	*jobStartOptions
	dir    string
	jobs   []*restoredJob          // oldest first
	byName map[string]*restoredJob // with others
	others []*restoredJob          // live services that those depend on, perhaps resumed by an interrupted command
}

func readRestoredJobs(ctx context.Context, env *Env, o *jobStartOptions) (*resumption, error) {
	dir, err := env.inTree("jobs")
	if err != nil {
		return nil, err
	}
	r := &resumption{Env: env, jobStartOptions: o, dir: dir, byName: map[string]*restoredJob{}}
	r.awaitFirstNode(ctx)
	t, err := env.readTable(dir + "/.dc/restored")
	if errors.Is(err, os.ErrNotExist) {
		return nil, errors.New("this node's daemon is too old to resume jobs; upgrade it, or start each job by name")
	} else if err != nil {
		return nil, err
	}
	for _, row := range t.rows {
		j := &restoredJob{name: row[0], kind: t.cell(row, "type"), dir: filepath.Join(dir, row[0]), detail: "-"}
		j.after = strings.Split(t.cell(row, "after"), ",")
		j.id, _ = strconv.ParseUint(t.cell(row, "id"), 10, 64)
		if state := t.cell(row, "state"); state != resultStartable {
			j.result, j.detail = state, t.cell(row, "why")
		}
		r.jobs, r.byName[j.name] = append(r.jobs, j), j
	}
	for i, row := range t.rows {
		r.findNeeds(r.jobs[i], t, row)
	}
	slices.SortFunc(r.jobs, func(a, b *restoredJob) int { return cmp.Compare(a.id, b.id) })
	return r, ctx.Err()
}

// awaitFirstNode leaves it to the list to say that there is none.
func (r *resumption) awaitFirstNode(ctx context.Context) {
	for began := time.Now(); time.Since(began) < firstNodeTimeout; {
		nodes, err := r.readTable(r.dir + "/.dc/nodes")
		if err != nil || len(nodes.rows) > 0 || !retry.Sleep(ctx, lookEvery) {
			return
		}
	}
}

func (r *resumption) findNeeds(j *restoredJob, t *table, row []string) {
	uid, _ := strconv.ParseUint(t.cell(row, "owner"), 10, 32)
	for _, name := range j.after {
		if other := r.byName[name]; other != nil {
			j.needs = append(j.needs, jobNeed{other, "", true})
		}
	}
	if !j.isService() { // services may connect to each other, and try again by themselves
		for peer := range strings.SplitSeq(t.cell(row, "connect"), ",") {
			name, _, _ := strings.Cut(filepath.Base(peer), ":")
			if other := cmp.Or(r.byName[ownname.Of(name, uint32(uid))], r.byName[name]); other != nil {
				// A service that was waiting for this job cannot be what the job needs.
				if !slices.Contains(other.after, j.name) {
					j.needs = append(j.needs, jobNeed{other, compose.Healthy, true})
				}
			}
		}
	}
	if project, service, ok := strings.Cut(t.cell(row, "compose"), "/"); ok && j.result == "" {
		if err := r.findDependsOn(j, uint32(uid), project, service); err != nil {
			j.result = resultBlocked
			j.detail = fmt.Sprintf("its depends_on cannot be read (%v); its user can run `dcctl compose up`", err)
		}
	}
}

// findDependsOn leaves out the services that have ended, since j was running without them.
func (r *resumption) findDependsOn(j *restoredJob, uid uint32, project, service string) error {
	store, err := compose.OpenStore(filepath.Dir(r.dir), int(uid), project)
	if err == nil {
		err = store.Read()
	}
	if err != nil {
		return err
	}
	for _, d := range store.Roles[service].DependsOn {
		name := jobOwners(r.dir).Find(compose.JobName(project, d.Service), uid)
		if r.byName[name] == nil {
			other := &restoredJob{name: name, dir: filepath.Join(r.dir, name), result: resultStarted}
			if readStatus(other.dir+"/status", &other.status) != nil || hasEnded(other.status.Phase) {
				continue
			}
			other.coming, other.changed = !r.dryRun, time.Now()
			r.byName[name], r.others = other, append(r.others, other)
		}
		other := r.byName[name]
		other.awaited = other.awaited || d.Condition == compose.Completed
		j.needs = append(j.needs, jobNeed{other, d.Condition, d.Required})
	}
	return nil
}

// run gives each job a result. Other jobs than services begin only when no service is starting or can start, so
// services get their room first, and answer when they are called.
func (r *resumption) run(ctx context.Context) error {
	progress := newProgressLine(r.Env)
	defer progress.clear()
	for {
		var coming []string
		for _, j := range slices.Concat(r.others, r.jobs) {
			if j.coming {
				r.look(j)
			}
			if j.coming {
				coming = append(coming, j.name)
			}
		}
		began, err := r.beginAll(ctx, progress, true)
		if err == nil && !began && len(coming) == 0 {
			began, err = r.beginAll(ctx, progress, false)
		}
		switch {
		case err != nil:
			return err
		case began:
		case len(coming) == 0:
			r.blockRest()
			return nil
		default:
			progress.show(r.countDone(), len(r.jobs), "waiting for "+strings.Join(coming[:min(len(coming), 5)], ", "))
			if !retry.Sleep(ctx, lookEvery) {
				return ctx.Err()
			}
		}
	}
}

func (r *resumption) countDone() (done int) {
	for _, j := range r.jobs {
		if j.result != "" && !j.coming {
			done++
		}
	}
	return done
}

// beginAll deals with the services, or with the other jobs, whose turn has come.
func (r *resumption) beginAll(ctx context.Context, progress *progressLine, services bool) (began bool, _ error) {
	done := r.countDone()
	for _, j := range r.jobs {
		if j.result != "" || j.isService() != services {
			continue
		}
		if err := r.begin(ctx, j); err != nil {
			return false, err
		}
		if began = began || j.result != ""; j.result != "" && !j.coming {
			done++
		}
		progress.show(done, len(r.jobs), "jobs")
	}
	return began, nil
}

// begin resumes a job if its needs allow that. An error ends the command.
func (r *resumption) begin(ctx context.Context, j *restoredJob) error {
	for _, need := range j.needs {
		switch met, never := need.isMet(); {
		case never && need.required:
			j.result, j.detail = resultBlocked, fmt.Sprintf("it needs %s, which is %s", need.name, need.result)
			if need.result == resultFailed {
				j.detail = fmt.Sprintf("it needs %s, which has failed", need.name)
			}
			return nil
		case !met && !never:
			return nil
		}
	}
	if r.dryRun {
		j.result = resultStartable
		return nil
	}
	err := r.resume(ctx, j)
	switch {
	case ctx.Err() != nil && err != nil:
		return ctx.Err()
	case errors.Is(err, syscall.EOPNOTSUPP), errors.Is(err, syscall.ENOTCONN), errors.Is(err, syscall.ETIMEDOUT):
		return err // each job would get it
	case errors.Is(err, os.ErrNotExist):
		j.result, j.detail = resultSkipped, "somebody has removed it meanwhile"
	case err != nil:
		j.result, j.detail = resultBlocked, strings.Join(strings.Fields(explain(r.Env, err)), " ")
	default:
		j.result, j.coming, j.changed = resultStarted, true, time.Now()
		r.look(j)
	}
	return nil
}

// resume first waits for a map/reduce job to lose its scratch files.
func (r *resumption) resume(ctx context.Context, j *restoredJob) error {
	for began := time.Now(); j.kind == "mapreduce" && time.Since(began) < r.timeout; {
		var s jobStatus
		if readStatus(j.dir+"/status", &s) != nil || s.Phase != "stopping" || !retry.Sleep(ctx, lookEvery) {
			break
		}
	}
	if err := cmp.Or(ctx.Err(), r.prepareS3(j)); err != nil {
		return err
	}
	return tellJob(j.dir, "resume")
}

// prepareS3 gives the S3 endpoint a new certificate authority if the backup lacks the key of the old one.
func (r *resumption) prepareS3(j *restoredJob) error {
	if j.name != "s3" || j.kind != "system" || os.Geteuid() != 0 {
		return nil
	}
	state := s3state.State{Mount: filepath.Dir(r.dir)}
	if _, err := state.ServerCertificate([]string{"localhost"}); !errors.Is(err, s3state.ErrLost) {
		return nil // the job's own log tells of any other trouble
	}
	j.detail = "the backup lacks its keys: clients need the new `dcctl s3 ca`, and a new `dcctl s3 key USER`"
	return state.CreateAuthority()
}

// isMet tells whether the job that has the need may start, or else whether waiting is of no use.
func (n jobNeed) isMet() (met, never bool) {
	switch {
	case n.result == "":
		return false, false
	case n.result == resultBlocked || n.result == resultSkipped:
		return false, true
	case n.condition == "", n.condition == compose.Started && n.status.Running > 0,
		n.condition == compose.Healthy && n.status.Ready > 0 && !n.coming:
		return true, false
	case n.coming:
		return false, false
	}
	return !n.hasFailed(), n.hasFailed()
}

// look reads the status of a job that has been resumed, and decides whether to go on waiting for it.
func (r *resumption) look(j *restoredJob) {
	var s jobStatus
	if err := readStatus(j.dir+"/status", &s); err != nil {
		j.result, j.detail, j.coming = resultNotReady, "its status cannot be read: "+err.Error(), false
		return
	}
	if s.Ready > j.status.Ready || s.Running > j.status.Running && s.Problem != "restart-loop" || s.Pulling != "" {
		j.changed = time.Now()
	}
	j.status = s
	end := func(result string) {
		j.result, j.coming = result, false
		if result != resultStarted || s.Reason != "" {
			why, _, _ := strings.Cut(whyOf(j.dir), "\n")
			j.detail = cmp.Or(why, s.Detail, s.Reason, "see `dcctl job ps "+j.name+"`")
		}
	}
	switch waited := time.Since(j.changed); {
	case s.Phase == "paused":
		end(resultPaused)
	case s.Phase == "waiting":
		end(resultWaiting)
	case s.Phase == "failed" || s.Phase == "stopped":
		end(resultFailed)
	case !s.endless() || s.Phase == "succeeded":
		end(resultStarted)
	case j.awaited && s.Running > 0 && s.Problem != "restart-loop": // a migration may take any time
	case s.Ready+s.Succeeded >= s.Desired && (s.Desired > 0 || s.Type == "service" || waited > roomTimeout):
		end(resultStarted)
	case s.Ready > 0 && s.Ready+s.Succeeded+countStandbys(j.dir) >= s.Desired:
		end(resultStarted)
	case s.Problem == "restart-loop", waited > r.timeout, waited > roomTimeout && s.Pending > 0 && lacksRoom(j.dir):
		end(resultNotReady)
	}
}

// countStandbys counts the tasks that wait for a volume which another task of their job holds.
func countStandbys(dir string) (count int) {
	for line := range strings.Lines(whyOf(dir)) {
		if strings.Contains(line, ": waits for the ") && strings.Contains(line, " of job "+filepath.Base(dir)+" on ") {
			count++
		}
	}
	return count
}

// lacksRoom tells whether a task waits for a node, and not for its next attempt.
func lacksRoom(dir string) bool {
	why := whyOf(dir)
	return strings.HasPrefix(why, "task") && !strings.Contains(why, "runs again in")
}

// blockRest is for the jobs that wait for each other, as through `connect` and `after`.
func (r *resumption) blockRest() {
	for _, j := range r.jobs {
		if j.result == "" {
			j.result = resultBlocked
			j.detail = fmt.Sprintf("the jobs that it needs wait for each other; `echo resume > /dc/jobs/%s/ctl` "+
				"resumes it anyway", j.name)
		}
	}
}
