package client

import (
	"context"
	"errors"
	"io"
	"math"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// Jobs is the client of the jobs group. It is safe for concurrent use. A job that is not there is dc.NotFound.
type Jobs struct{ c *Client }

// NewJobs makes it.
func NewJobs(c *Client) *Jobs { return &Jobs{c: c} }

type jobMethod[Q, A any] = func(dcpb.JobsClient, context.Context, Q, ...grpc.CallOption) (A, error)

// callJobs sends a request to the leader by way of Client.Query or Client.Mutate.
func callJobs[Q, A any](ctx context.Context, j *Jobs, route func(context.Context, dc.GroupID, Call) error, method jobMethod[Q, A], request func(*dcpb.Header) Q) (answer A, err error) {
	g, err := j.c.Group(dc.KindJobs)
	if err == nil {
		err = route(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			answer, err = method(dcpb.NewJobsClient(cc), ctx, request(h))
			return err
		})
	}
	return answer, err
}

func queryJobs[A any](ctx context.Context, j *Jobs, method jobMethod[*dcpb.JobsQuery, A], q *dcpb.JobsQuery) (A, error) {
	return callJobs(ctx, j, j.c.Query, method, func(h *dcpb.Header) *dcpb.JobsQuery {
		return &dcpb.JobsQuery{Header: h, Job: q.Job, Name: q.Name, From: q.From, Limit: q.Limit}
	})
}

func submission(name string, spec []byte) func(*dcpb.Header) *dcpb.JobsSubmitRequest {
	return func(h *dcpb.Header) *dcpb.JobsSubmitRequest {
		return &dcpb.JobsSubmitRequest{Header: h, Name: name, Spec: spec}
	}
}

// Submit submits a spec, under a name or else its own, and gives the job's name.
func (j *Jobs) Submit(ctx context.Context, name string, spec []byte) (string, error) {
	r, err := callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.Submit, submission(name, spec))
	return r.GetText(), err
}

// Check refuses what Submit would.
func (j *Jobs) Check(ctx context.Context, name string, spec []byte) error {
	_, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Check, submission(name, spec))
	return err
}

// Plan says in lines where a spec would be placed.
func (j *Jobs) Plan(ctx context.Context, spec []byte) (string, error) {
	r, err := callJobs(ctx, j, j.c.Query, dcpb.JobsClient.Plan, submission("", spec))
	return r.GetText(), err
}

// Control does a verb.
func (j *Jobs) Control(ctx context.Context, c *work.Control) error {
	// A leader of 0.15 would propose these, and the replicas would differ.
	if c.GetVerb() == work.Control_RESUME || c.GetVerb() == work.Control_PIN_IMAGE {
		if err := j.c.cfg.Formats.Check(dc.Format016); err != nil {
			return err
		}
	}
	_, err := callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.Control, func(h *dcpb.Header) *dcpb.JobsControlRequest {
		return &dcpb.JobsControlRequest{Header: h, Control: c}
	})
	return err
}

// Configure changes the settings that change names, none if it is nil, and gives all.
func (j *Jobs) Configure(ctx context.Context, change *work.Settings) (*work.Settings, error) {
	return callJobs(ctx, j, j.c.Mutate, dcpb.JobsClient.Configure, func(h *dcpb.Header) *dcpb.JobsConfigureRequest {
		return &dcpb.JobsConfigureRequest{Header: h, Change: change}
	})
}

// Named gives the job that has a name now.
func (j *Jobs) Named(ctx context.Context, name string) (*work.Job, error) {
	return queryJobs(ctx, j, dcpb.JobsClient.Get, &dcpb.JobsQuery{Name: name})
}

// Job gives a job by its id.
func (j *Jobs) Job(ctx context.Context, id uint64) (*work.Job, error) {
	return queryJobs(ctx, j, dcpb.JobsClient.Get, &dcpb.JobsQuery{Job: id})
}

// List gives up to limit (at most dc.MaxPlanSteps) jobs in name order after a name.
func (j *Jobs) List(ctx context.Context, after string, limit int) ([]*work.Job, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.List, &dcpb.JobsQuery{Name: after, Limit: uint32(limit)})
	return r.GetJobs(), err
}

// Runs gives the runs of a name, oldest first.
func (j *Jobs) Runs(ctx context.Context, name string) ([]*work.Job, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Runs, &dcpb.JobsQuery{Name: name})
	return r.GetJobs(), err
}

// Versions gives the version of that number if it is kept; for 0 all, without their specs.
func (j *Jobs) Versions(ctx context.Context, id uint64, number uint32) ([]*work.Version, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Versions, &dcpb.JobsQuery{Job: id, From: uint64(number)})
	return r.GetVersions(), err
}

// Tasks gives up to limit (at most dc.MaxPlanSteps) tasks from an index on, and the names of their nodes.
func (j *Jobs) Tasks(ctx context.Context, id uint64, from uint32, limit int) ([]*work.Task, map[uint64]string, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Tasks, &dcpb.JobsQuery{Job: id, From: uint64(from), Limit: uint32(limit)})
	return r.GetTasks(), r.GetNodes(), err
}

// Events gives some events from a number on, and the names of their nodes.
func (j *Jobs) Events(ctx context.Context, id, from uint64) ([]*work.Events, map[uint64]string, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Events, &dcpb.JobsQuery{Job: id, From: from})
	return r.GetEvents(), r.GetNodes(), err
}

// JobEnd is a number that no event has.
const JobEnd = math.MaxUint64

// Await answers when the job has events from a number on, when it has ended, or after about two seconds.
func (j *Jobs) Await(ctx context.Context, id, from uint64) (*work.Job, error) {
	return queryJobs(ctx, j, dcpb.JobsClient.Await, &dcpb.JobsQuery{Job: id, From: from})
}

// Why says in lines what keeps a job from being as desired.
func (j *Jobs) Why(ctx context.Context, id uint64) (string, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Why, &dcpb.JobsQuery{Job: id})
	return r.GetText(), err
}

// Endpoints gives where the ready tasks of JOB or JOB:PORT listen.
func (j *Jobs) Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Endpoints, &dcpb.JobsQuery{Name: name})
	return r.GetEndpoints(), err
}

// Loads gives some nodes after the first skip; none after the last.
func (j *Jobs) Loads(ctx context.Context, skip int) ([]*work.Load, error) {
	r, err := queryJobs(ctx, j, dcpb.JobsClient.Loads, &dcpb.JobsQuery{From: uint64(skip)})
	return r.GetLoads(), err
}

// RunsUnder tells whether the attempt with a fencing token is on a node: nil, or dc.Stale.
func (j *Jobs) RunsUnder(ctx context.Context, id uint64, task uint32, token uint64) error {
	tasks, _, err := j.Tasks(ctx, id, task, 1)
	if err != nil && !errors.Is(err, dc.NotFound) {
		return err
	}
	if len(tasks) == 0 || tasks[0].Index != task || !tasks[0].Active() || tasks[0].Fence != token {
		return dc.Errorf(dc.Stale, "fence", work.LockName(id, task), "no attempt of the task runs under fencing token %d", token)
	}
	return nil
}

// Look asks a node about an attempt; dc.NotFound if it keeps nothing of it.
func (j *Jobs) Look(ctx context.Context, node dc.NodeID, l *work.Look) (sight *work.Sight, err error) {
	ctx, cancel := context.WithTimeout(ctx, j.c.cfg.AttemptTimeout)
	defer cancel()
	err = j.c.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		sight, err = dcpb.NewAttemptsClient(cc).Look(ctx, &dcpb.AttemptsLookRequest{Header: h, Look: l})
		return err
	})
	return sight, err
}

// Exec runs a command beside a task, and blocks until it has ended. The end of ctx kills it.
func (j *Jobs) Exec(ctx context.Context, node dc.NodeID, e *work.Exec, emit func(*work.ExecOutput) error) error {
	if err := j.checkProgram(e.GetProgram()); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return j.c.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		stream, err := dcpb.NewAttemptsClient(reconnecting{cc}).Exec(ctx, &dcpb.AttemptsExecRequest{Header: h, Exec: e})
		for err == nil {
			var out *work.ExecOutput
			if out, err = stream.Recv(); err == nil {
				err = emit(out)
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	})
}
