package backupjob

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/authclient"
	"missingos/srv/client"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/tree"
)

const (
	// maxNodes is how many of the nodes that find a directory may run its backups. Their names must fit into a spec.
	maxNodes = 32
	// seesTimeout leaves time for a disk to spin up, or for an automatic mount.
	seesTimeout = 15 * time.Second
)

// A Service serves the schedule on the admin socket, which has checked who calls it. It acts as the daemon, so the job
// depends on no user's rights.
type Service struct {
	cutpb.UnimplementedSchedulesServer
	env  *tree.Env
	jobs *client.Jobs
	auth *authclient.Client
}

// NewService makes a node's Service.
func NewService(env *tree.Env, jobs *client.Jobs, auth *authclient.Client) *Service {
	return &Service{env: env, jobs: jobs, auth: auth}
}

// Register adds the service to the admin socket.
func (s *Service) Register(r grpc.ServiceRegistrar) { cutpb.RegisterSchedulesServer(r, s) }

// Set implements cutpb.SchedulesServer. It updates the job in place, so a failure never leaves the cluster without one.
func (s *Service) Set(ctx context.Context, req *cutpb.SetScheduleRequest) (*cutpb.Empty, error) {
	// The dcctl of 0.13 could not run the job.
	if err := s.env.Gates().Check(dc.Format014); err != nil {
		return nil, err
	}
	if os.Geteuid() != 0 {
		return nil, dc.Errorf(dc.Denied, "", "", "a schedule of backups needs daemons that run as root")
	}
	before, old, err := s.find(ctx)
	if err != nil {
		return nil, err
	}
	if before != nil && old == nil && !before.Ended() {
		return nil, dc.Errorf(dc.Exists, "", "", "a job of uid %d has the name %s; run `dcctl job stop %[2]s` first",
			before.Owner.GetUid(), Name)
	}
	spec, err := s.makeSpec(ctx, req)
	if err != nil {
		return nil, err
	}
	if _, err := s.jobs.Submit(ctx, "", spec); err != nil {
		return nil, err
	}
	// Runs do not overlap, and one of the old schedule may be waiting for a node that is gone.
	if err := s.kill(ctx, before.GetChild()); err != nil {
		return nil, err
	}
	j, err := s.jobs.Named(ctx, Name)
	if err == nil && j.Paused {
		err = s.jobs.Control(ctx, &work.Control{Job: j.Id, Verb: work.Control_THAW})
	}
	if err != nil {
		return nil, err
	}
	return &cutpb.Empty{}, s.jobs.Control(ctx, &work.Control{Job: j.Id, Verb: work.Control_START})
}

// find returns the job that has the name, if any, and its schedule, if it is one.
func (s *Service) find(ctx context.Context) (*work.Job, *schedule, error) {
	j, err := s.jobs.Named(ctx, Name)
	if errors.Is(err, dc.NotFound) {
		return nil, nil, nil
	} else if err != nil {
		return nil, nil, err
	}
	versions, err := s.jobs.Versions(ctx, j.Id, j.Version)
	if err != nil || len(versions) == 0 {
		return j, nil, err
	}
	return j, scheduleOf(j, versions[0]), nil
}

func (s *Service) makeSpec(ctx context.Context, req *cutpb.SetScheduleRequest) ([]byte, error) {
	wanted := req.Schedule
	if wanted.GetDestination() == "" || wanted.EverySeconds < 1 || wanted.Keep < 0 || wanted.Writers < 0 {
		return nil, dc.Errorf(dc.Invalid, "", "", "a schedule needs a destination and an interval")
	}
	wanted.Cluster, wanted.Encrypted = s.env.Cluster, len(req.Secrets.GetRecipients()) > 0
	wanted.Nodes, wanted.Sealed = nil, nil
	if filepath.IsAbs(wanted.Destination) {
		if wanted.Nodes = s.nodesThatSee(ctx, wanted.Destination, wanted.Repository); len(wanted.Nodes) == 0 {
			return nil, dc.Errorf(dc.NotFound, "", wanted.Destination, "no daemon of a full member finds this "+
				"directory; mount it where the daemons see it, and let root write to it")
		}
	}
	secrets, err := proto.Marshal(req.Secrets)
	if err == nil && len(secrets) > 0 {
		wanted.Sealed, err = s.auth.Seal(ctx, secrets, false)
	}
	if err != nil {
		return nil, err
	}
	return formatSpec(wanted)
}

// nodesThatSee names the full members on which a path leads to a repository.
func (s *Service) nodesThatSee(ctx context.Context, dir, repository string) (names []string) {
	members := slices.DeleteFunc(slices.Clone(s.env.Fanout.Members()), func(n tree.Member) bool { return n.Worker })
	answers, _ := tree.Gather[cutpb.HasReply](ctx, s.env.Fanout, tree.Call{ // dcctl names the nodes that remain
		Method: cutpb.Member_Sees_FullMethodName, Request: &cutpb.SeesRequest{Dir: dir, Repository: repository},
		Nodes: members, Timeout: seesTimeout,
	})
	for _, a := range answers {
		if a.Reply.Has {
			names = append(names, a.Node.Name)
		}
	}
	slices.Sort(names)
	return names[:min(len(names), maxNodes)]
}

// kill ends a job or a run, if there is one with that id, and waits for that.
func (s *Service) kill(ctx context.Context, id uint64) error {
	if id == 0 {
		return nil
	}
	err := s.jobs.Control(ctx, &work.Control{Job: id, Verb: work.Control_KILL})
	for err == nil {
		var j *work.Job
		if j, err = s.jobs.Await(ctx, id, math.MaxUint64); err == nil && j.Ended() {
			return nil
		}
	}
	if errors.Is(err, dc.NotFound) {
		return nil
	}
	return err
}

// Remove implements cutpb.SchedulesServer. Nothing else ends a schedule without an alert.
func (s *Service) Remove(ctx context.Context, _ *cutpb.ScheduleRequest) (*cutpb.Empty, error) {
	if err := s.removeJob(ctx); err != nil {
		return nil, err
	}
	settings, err := s.jobs.Configure(ctx, nil)
	if settings.GetExpectsBackups() {
		_, err = s.jobs.Configure(ctx, &work.Settings{ExpectsBackups: new(false)})
	}
	return &cutpb.Empty{}, err
}

// removeJob leaves a job alone that merely has the name.
func (s *Service) removeJob(ctx context.Context) error {
	j, found, err := s.find(ctx)
	if err != nil || found == nil {
		return err
	}
	if err := s.kill(ctx, j.Id); err != nil {
		return err
	}
	if j, err = s.jobs.Job(ctx, j.Id); err != nil { // a run may have begun since the first look
		return err
	}
	if err := s.kill(ctx, j.Child); err != nil {
		return err
	}
	return s.jobs.Control(ctx, &work.Control{Job: j.Id, Verb: work.Control_FORGET})
}

// Show implements cutpb.SchedulesServer.
func (s *Service) Show(ctx context.Context, _ *cutpb.ScheduleRequest) (*cutpb.ScheduleStatus, error) {
	j, found, err := s.find(ctx)
	if err != nil {
		return nil, err
	}
	settings, err := s.jobs.Configure(ctx, nil)
	switch {
	case err != nil:
		return nil, err
	case found == nil && settings.GetExpectsBackups():
		return &cutpb.ScheduleStatus{Problems: []string{jobIsGone}}, nil
	case found == nil:
		return &cutpb.ScheduleStatus{}, nil
	}
	runs, err := s.jobs.Runs(ctx, Name)
	if err != nil {
		return nil, err
	}
	found.Sealed = nil
	last, current := latestRuns(j, runs)
	status := &cutpb.ScheduleStatus{
		Schedule: found.Schedule, Job: Name, Last: describe(last), Current: describe(current),
	}
	if j.Phase == work.Job_RUNNING {
		status.NextMs = found.nextMs(j)
	}
	isRemoved := func(name string) bool {
		m, ok := s.env.Directory.Named(name)
		return !ok || m.Removed
	}
	if found.Cluster != s.env.Cluster {
		status.NextMs, status.Problems = 0, []string{ofOldCluster(found)}
	} else if found.hasNoNode(isRemoved) {
		status.Problems = []string{"all nodes that found the directory have been removed; mount it on the present " +
			"ones, and set the schedule again"}
	}
	var success *work.Job
	for _, run := range runs {
		if run.Id > j.Id && run.Phase == work.Job_SUCCEEDED {
			success = run
		}
	}
	for _, p := range withRaised(found.problems(j, runs), unanswered(settings.BackupAlerts, success)) {
		if p.Holds(s.env.Now().UnixMilli()) {
			status.Problems = append(status.Problems, p.Detail)
		}
	}
	return status, nil
}

func ofOldCluster(s *schedule) string {
	return "the schedule is that of cluster " + s.Cluster + ", from which this one was restored; " +
		"run `dcctl backup schedule` with a new destination, or with --off"
}

func describe(run *work.Job) *cutpb.ScheduledRun {
	if run == nil {
		return nil
	}
	state := "running"
	if run.Ended() {
		state = work.Word(run.Phase)
	} else if len(run.Placed) == 0 {
		state = "waiting"
	}
	return &cutpb.ScheduledRun{Number: run.Run, State: state, BeganMs: run.SubmittedMs}
}

// Begin implements cutpb.SchedulesServer.
func (s *Service) Begin(ctx context.Context, _ *cutpb.ScheduleRequest) (*cutpb.BeginReply, error) {
	_, found, err := s.find(ctx)
	switch {
	case err != nil:
		return nil, err
	case found == nil:
		return nil, dc.Errorf(dc.NotFound, "", "", "no backups are scheduled")
	case found.Cluster != s.env.Cluster:
		return nil, dc.Errorf(dc.Conflict, "", "", "%s", ofOldCluster(found))
	}
	reply := &cutpb.BeginReply{Schedule: found.Schedule, Secrets: &cutpb.ScheduleSecrets{}}
	if len(found.Sealed) == 0 {
		return reply, nil
	}
	secrets, err := s.auth.Seal(ctx, found.Sealed, true)
	if err != nil {
		return nil, err
	}
	return reply, proto.Unmarshal(secrets, reply.Secrets)
}
