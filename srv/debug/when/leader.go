package when

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/debug"
	"missingos/srv/debug/when/whenpb"
	"missingos/srv/guard"
	"missingos/srv/job"
	"missingos/srv/rpc"
	"missingos/srv/tree"
)

const maxMountBytes = 1024

// A Leader keeps the breakpoints of all jobs while this node leads the jobs group.
type Leader struct {
	whenpb.UnimplementedBreakpointsServer
	// Service must be set before the first request.
	Service *job.Service

	env   *tree.Env
	jobs  *client.Jobs
	paths Paths
	woken chan struct{}

	mu    sync.Mutex
	noted map[uint64]*work.Job // the records that Lead has not seen yet
}

var _ job.Breakpoints = (*Leader)(nil)

// NewLeader makes a Leader, which the job service runs.
func NewLeader(env *tree.Env, jobs *client.Jobs, paths Paths) *Leader {
	return &Leader{env: env, jobs: jobs, paths: paths, woken: make(chan struct{}, 1), noted: map[uint64]*work.Job{}}
}

// Register adds the gRPC service, which relies on knowing the calling node.
func (l *Leader) Register(r grpc.ServiceRegistrar) { whenpb.RegisterBreakpointsServer(r, l) }

// Guard returns the rows of the service. Its handlers judge their callers themselves.
func (l *Leader) Guard() guard.Table {
	return guard.Table{
		whenpb.Breakpoints_Set_FullMethodName: {Class: guard.User},
		whenpb.Breakpoints_Hit_FullMethodName: {Class: guard.Node},
	}
}

// Set implements the RPC.
func (l *Leader) Set(ctx context.Context, r *whenpb.SetRequest) (*whenpb.SetReply, error) {
	for {
		j, writer, err := l.Service.AdmitBreakpoints(ctx, r.Header, r.Job)
		if err == nil {
			err = l.env.Authorize(writer, dc.VerbWrite, path.Join(debug.Tree, j.Name, "when"))
		}
		if err != nil {
			return nil, err
		}
		var list []*work.Breakpoint
		if len(r.Lines) > 0 {
			if list, err = l.extended(ctx, j, writer, r); err != nil {
				return nil, err
			}
		} else if len(j.Breakpoints.GetList()) == 0 {
			return &whenpb.SetReply{}, nil
		}
		if err = l.replace(ctx, j, list); dc.KindOf(err) != dc.Stale {
			return &whenpb.SetReply{Revision: j.Breakpoints.GetRevision() + 1}, err
		}
	}
}

// extended returns the breakpoints of j, followed by the new ones of r.
func (l *Leader) extended(ctx context.Context, j *work.Job, writer dc.Principal, r *whenpb.SetRequest) (
	[]*work.Breakpoint, error,
) {
	if j.Kind == work.Job_CRON {
		return nil, invalid("a cron job has no tasks of its own; run its spec without the schedule to debug it")
	}
	principal := rpc.PrincipalHeader(writer)
	if via := principal.Via; via.GetLogin() != 0 { // a breakpoint outlives the login, as a part of its job
		principal.Job, via.JobId, via.Login = j.Name, j.Id, 0
	}
	encoded, err := proto.Marshal(principal)
	if err != nil {
		return nil, err
	}
	list, lines := slices.Clone(j.Breakpoints.GetList()), linesOf(j)
	for _, line := range r.Lines {
		if slices.Contains(lines, line) {
			continue
		}
		lines = append(lines, line)
		if err := checkLimits(lines); err != nil {
			return nil, err
		}
		if err := checkFormat013(line, l.env.Gates().Gate(dc.Format013)); err != nil {
			return nil, err
		}
		stored := &work.Breakpoint{Line: line, Writer: encoded}
		if len(r.Mount) <= maxMountBytes {
			stored.Mount = r.Mount
		}
		if stored.Version, err = l.check(ctx, l.env.Access(), j, stored); err != nil {
			return nil, dc.Errorf(dc.KindOf(err), "", "", "%.80q: %w", line, err)
		}
		list = append(list, stored)
	}
	return list, nil
}

// check fails unless a breakpoint is valid and its writer may see what it matches. For a `change` it returns the
// present version of the path.
func (l *Leader) check(ctx context.Context, access tree.Access, j *work.Job, stored *work.Breakpoint) (string, error) {
	var encoded dcpb.Principal
	b, err := parse(stored.Line, stored.Mount)
	if err = cmp.Or(err, proto.Unmarshal(stored.Writer, &encoded)); err != nil {
		return "", err
	}
	writer := rpc.PrincipalFrom(&encoded)
	writer.Node = l.env.Node // a node speaks only for its own callers
	switch b.kind {
	case kindLog:
		return "", access.Authorize(writer, dc.VerbRead, "log/job/"+j.Name)
	case kindTrace:
		return "", cmp.Or(access.Authorize(writer, dc.VerbRead, "trace/live"), l.checkFilter(j, b))
	case kindChange:
		if err := access.Authorize(writer, dc.VerbRead, b.path); err != nil {
			return "", err
		}
		return l.paths.version(ctx, writer, b.path)
	}
	return "", nil
}

// checkFilter refuses names with which a filter would never match.
func (l *Leader) checkFilter(j *work.Job, b breakpoint) error {
	if len(b.filter.Jobs) > 0 && !slices.Contains(b.filter.Jobs, j.Name) {
		return invalid("a breakpoint sees only the operations of its own job")
	}
	exists := func(name string) bool { _, ok := l.env.Directory.Named(name); return ok }
	if len(b.filter.Nodes) > 0 && !slices.ContainsFunc(b.filter.Nodes, exists) {
		return invalid("there is no such node; see /dc/nodes")
	}
	return nil
}

// replace returns dc.Stale if the breakpoints are no longer those of j.
func (l *Leader) replace(ctx context.Context, j *work.Job, list []*work.Breakpoint) error {
	return l.jobs.Control(l.asDaemon(ctx), &work.Control{
		Job: j.Id, Verb: work.Control_SET_BREAKPOINTS,
		Breakpoints: &work.Breakpoints{Revision: j.Breakpoints.GetRevision(), List: list},
	})
}

// Hit implements the RPC.
func (l *Leader) Hit(ctx context.Context, r *whenpb.HitRequest) (*whenpb.HitReply, error) {
	ctx, caller := l.asDaemon(ctx), rpc.Principal(r.Header)
	tasks, nodes, err := l.jobs.Tasks(ctx, r.Job, r.Task, 1)
	if err != nil {
		return nil, err
	}
	if !caller.Daemon() || len(tasks) == 0 || !tasks[0].Active() || dc.NodeID(tasks[0].Node) != caller.Node {
		return nil, dc.Errorf(dc.Denied, "", "", "only the daemon that runs a task may report its hits")
	}
	j, err := l.jobs.Job(ctx, r.Job)
	if i := slices.Index(linesOf(j), r.Line); err == nil && i >= 0 && !j.Paused {
		detail := fmt.Sprintf("task %d on %s: %s", r.Task, nodes[tasks[0].Node], printable(r.Detail))
		if err = l.confirmHit(ctx, j, j.Breakpoints.List[i], detail); err == nil {
			j, err = l.jobs.Job(ctx, r.Job)
		}
	}
	return &whenpb.HitReply{Frozen: j.GetPaused(), Revision: j.GetBreakpoints().GetRevision()}, err
}

// confirmHit freezes the job, unless the breakpoint is a `change` whose path is not known to have changed.
func (l *Leader) confirmHit(ctx context.Context, j *work.Job, stored *work.Breakpoint, detail string) error {
	version, err := l.check(ctx, l.env.Access().Quiet(), j, stored)
	if err != nil || isChange(stored) && (version == stored.Version || stored.Version == "") {
		return err
	}
	return l.freeze(ctx, j, stored, detail)
}

// freeze has no effect if the job is frozen, or if the breakpoint has been removed or armed again.
func (l *Leader) freeze(ctx context.Context, j *work.Job, stored *work.Breakpoint, detail string) error {
	reason := fmt.Sprintf("breakpoint %s: %s", printable(stored.Line), detail)
	return l.jobs.Control(ctx, &work.Control{
		Job: j.Id, Verb: work.Control_HIT_BREAKPOINT, Breakpoints: &work.Breakpoints{List: []*work.Breakpoint{stored}},
		Freeze: &work.Freeze{ForMs: debug.DefaultFreeze.Milliseconds(), Reason: reason},
	})
}

func (l *Leader) asDaemon(ctx context.Context) context.Context {
	return dc.WithPrincipal(ctx, dc.System(l.env.Node))
}

func linesOf(j *work.Job) (lines []string) {
	for _, b := range j.GetBreakpoints().GetList() {
		lines = append(lines, b.Line)
	}
	return lines
}
