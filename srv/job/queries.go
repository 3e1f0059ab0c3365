package job

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"time"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// silence is after how long without a heartbeat a node's endpoints are not shown. Nodes that have some send two a second.
const silence = 1800 * time.Millisecond

func page(q *dcpb.JobsQuery) int {
	if q.Limit == 0 {
		return dc.MaxScanPage
	}
	return int(min(q.Limit, dc.MaxPlanSteps))
}

// nowMs is the time by which the health of jobs is judged.
func (s *Service) nowMs(q *dcpb.JobsQuery) int64 {
	t, _, err := s.admit("job.read", q.Header)
	if err != nil {
		return 0 // the query fails for the same reason
	}
	return t.replica.Clock()
}

// view runs fn on a linearizable view, with who asks.
func (s *Service) view(ctx context.Context, q *dcpb.JobsQuery, fn func(storage.Reader, dc.Principal) error) error {
	t, p, err := s.admit("job.read", q.Header)
	if err != nil {
		return err
	}
	return t.replica.View(ctx, func(rd storage.Reader) error { return fn(rd, p) })
}

// find reads the job that q names.
func find(rd storage.Reader, q *dcpb.JobsQuery) (j *work.Job, err error) {
	if q.Job != 0 {
		j = job.ByID(rd, q.Job)
	} else {
		j = job.ByName(rd, q.Name)
	}
	if j == nil {
		return nil, dc.Errorf(dc.NotFound, "job.read", q.Name, "there is no such job")
	}
	return j, nil
}

// viewJob is view with the job that q names, if the caller may read it.
func (s *Service) viewJob(ctx context.Context, q *dcpb.JobsQuery, fn func(storage.Reader, *work.Job)) error {
	return s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
		j, err := find(rd, q)
		if err == nil {
			err = s.cfg.Auth.Authorize(p, dc.VerbRead, pathOf(j.Name))
		}
		if err == nil {
			fn(rd, j)
		}
		return err
	})
}

// viewCell runs fn under the lock, with the job that q names: its record, and what the cell has of it, which is nil once it has ended.
// It does not check the policy.
func (s *Service) viewCell(ctx context.Context, q *dcpb.JobsQuery, fn func(*term, *work.Job, *scheduler.Job) error) error {
	t, _, err := s.admit("job.read", q.Header)
	if err != nil {
		return err
	}
	var j *work.Job
	err = t.replica.View(ctx, func(rd storage.Reader) (err error) { j, err = find(rd, q); return err })
	if err != nil {
		return err
	}
	t.lock()
	defer t.mu.Unlock()
	return fn(t, j, t.broker.Cell.Job(j.Id))
}

// Get describes a job. A caller that may not read it can still look up its name, and gets only its attributes.
// A job that is asked for by its id comes with its health.
func (s *Service) Get(ctx context.Context, q *dcpb.JobsQuery) (*work.Job, error) {
	nowMs := s.nowMs(q)
	return s.get(ctx, q, func(rd storage.Reader, j *work.Job) { j.Health = job.Health(rd, j, nowMs) })
}

func (s *Service) get(
	ctx context.Context, q *dcpb.JobsQuery, complete func(storage.Reader, *work.Job),
) (found *work.Job, err error) {
	defer func() { s.cfg.hidePrivate(rpc.Principal(q.Header), found) }()
	if q.Job != 0 {
		err = s.viewJob(ctx, q, func(rd storage.Reader, j *work.Job) { found = j; complete(rd, j) })
		return found, err
	}
	err = s.view(ctx, q, func(rd storage.Reader, p dc.Principal) (err error) {
		if found, err = find(rd, q); err == nil && !s.cfg.mayRead(p, found) {
			found = attributesOf(found)
		}
		return err
	})
	return found, err
}

// List gives a page of the jobs that the caller may read.
func (s *Service) List(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsList, error) {
	list, nowMs := &dcpb.JobsList{}, s.nowMs(q)
	return list, s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
		if err := s.cfg.Auth.Authorize(p, dc.VerbRead, tree); err != nil {
			return err
		}
		list.Jobs = s.cfg.listReadable(rd, p, q.Name, page(q))
		for _, j := range list.Jobs {
			j.Health = job.Health(rd, j, nowMs)
		}
		s.cfg.hidePrivate(p, list.Jobs...)
		return nil
	})
}

// Runs gives the runs of a name.
func (s *Service) Runs(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsList, error) {
	list := &dcpb.JobsList{}
	return list, s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
		runs := job.Runs(rd, q.Name)
		if len(runs) == 0 {
			return nil
		}
		if err := s.cfg.Auth.Authorize(p, dc.VerbRead, pathOf(runs[0].Name)); err != nil {
			return err
		}
		s.cfg.hidePrivate(p, runs...)
		list.Jobs = runs
		return nil
	})
}

// Versions gives one version, or the numbers of all.
func (s *Service) Versions(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsVersions, error) {
	list := &dcpb.JobsVersions{}
	if q.From == 0 {
		return list, s.viewJob(ctx, q, func(rd storage.Reader, j *work.Job) {
			for _, number := range job.Versions(rd, j.Id) {
				list.Versions = append(list.Versions, &work.Version{Number: number})
			}
		})
	}
	return list, s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
		j, err := find(rd, q)
		if err != nil {
			return err
		}
		err = cmp.Or(s.cfg.Auth.Authorize(p, dc.VerbRead, pathOf(j.Name, "spec")), checkOwner(p, j.Name, j.Owner))
		if err != nil {
			return err
		}
		if v := job.Spec(rd, j.Id, uint32(q.From)); v != nil && q.From <= math.MaxUint32 {
			list.Versions = append(list.Versions, v)
		}
		return nil
	})
}

// Tasks gives a page of tasks.
func (s *Service) Tasks(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsTasks, error) {
	list := &dcpb.JobsTasks{Nodes: map[uint64]string{}}
	return list, s.viewJob(ctx, q, func(rd storage.Reader, j *work.Job) {
		list.Tasks = s.cfg.shownTasks(rd, j, uint32(q.From), page(q))
		for _, t := range list.Tasks {
			s.cfg.nameNode(rd, list.Nodes, t.Node)
		}
		s.cfg.hideOutput(rpc.Principal(q.Header), j, list.Tasks)
	})
}

func (c *Config) nameNode(rd storage.Reader, names map[uint64]string, node uint64) {
	if _, known := names[node]; !known && node != 0 {
		m, _ := c.Member(dc.NodeID(node)) // it outlasts the record of a removed worker
		names[node] = cmp.Or(job.Node(rd, node).GetName(), m.Name)
	}
}

// Events gives a page of events.
func (s *Service) Events(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsEvents, error) {
	list := &dcpb.JobsEvents{Nodes: map[uint64]string{}}
	return list, s.viewJob(ctx, q, func(rd storage.Reader, j *work.Job) {
		list.Events = job.Events(rd, j.Id, q.From, page(q))
		for _, batch := range list.Events {
			for _, e := range batch.Events {
				s.cfg.nameNode(rd, list.Nodes, e.Node)
			}
		}
	})
}

// Await answers when a job has events from a number on, has ended, or after a while.
func (s *Service) Await(ctx context.Context, q *dcpb.JobsQuery) (*work.Job, error) {
	t, _, err := s.admit("job.await", q.Header)
	if err != nil {
		return nil, err
	}
	var news <-chan struct{}
	t.lock()
	switch j := t.broker.Cell.Job(q.Job); {
	case j == nil || j.Events >= q.From:
	case q.From == math.MaxUint64:
		news = t.jobNews.of(q.Job | atEnd)
	default:
		news = t.jobNews.of(q.Job)
	}
	t.mu.Unlock()
	if news != nil {
		t.await(ctx, news, holdFor)
	}
	return s.get(ctx, q, func(storage.Reader, *work.Job) {})
}

// Why says what keeps a job from being as desired.
func (s *Service) Why(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsText, error) {
	if !s.cfg.Auth.Rules().Free(rpc.Principal(q.Header), tree) {
		if err := s.viewJob(ctx, q, func(storage.Reader, *work.Job) {}); err != nil {
			return nil, err
		}
	}
	var lines []string
	err := s.viewCell(ctx, q, func(t *term, j *work.Job, live *scheduler.Job) error {
		if live != nil {
			t.noteRemovedLocked()
			lines = append(scheduler.Why(t.broker.Cell, live, t.replica.Clock()), t.volumeWaitsLocked(live)...)
		}
		if j.Reason != "" {
			lines = append(lines, j.Reason)
		}
		return nil
	})
	return text(lines), err
}

// Endpoints gives the addresses of the tasks of a service that are ready, for a port that is named after a colon or else the first.
func (s *Service) Endpoints(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsEndpoints, error) {
	list := &dcpb.JobsEndpoints{}
	name, port, _ := strings.Cut(q.Name, ":")
	return list, s.viewCell(ctx, &dcpb.JobsQuery{Header: q.Header, Name: name}, func(t *term, _ *work.Job, j *scheduler.Job) error {
		if j == nil || !j.Kind.Endless() || port != "" && !j.Versions[j.Version].MayHavePort(port) {
			return dc.Errorf(dc.NotFound, "svc", q.Name, "no live service has that name and port")
		}
		for _, task := range j.Tasks {
			if !ready(j, task) {
				continue
			}
			n, l, v := t.broker.Cell.Node(task.Node), t.leases[task.Node], j.Versions[task.Version]
			ports := v.TaskPorts(task.Ports)
			at := slices.IndexFunc(ports, func(p jobspec.Port) bool { return port == "" || p.Name == port })
			unknown := l != nil && l.heard.IsZero() && !n.Restarting && time.Since(l.renewed) < silence
			if unknown { // the client asks again
				return dc.Errorf(dc.NotLeader, "svc", q.Name, "the new leader does not know yet whether %s is alive", n.Name)
			}
			if at >= 0 && at < len(task.Ports) && t.healthyLocked(j, task, time.Now()) {
				address := net.JoinHostPort(n.Host, fmt.Sprint(task.Ports[at]))
				list.Endpoints = append(list.Endpoints, &work.Endpoint{
					Address: cmp.Or(publishedAt(n, v, task, ports[at].Name), address), Task: task.Index, Node: n.Name,
					Keep: v.KeepDisconnected,
				})
			}
		}
		return nil
	})
}

// Loads gives a page of nodes, from a position on.
func (s *Service) Loads(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsLoads, error) {
	t, p, err := s.admit("job.loads", q.Header)
	if err == nil {
		err = s.cfg.Auth.Authorize(p, dc.VerbRead, tree+"/.dc/nodes")
	}
	if err != nil {
		return nil, err
	}
	list := &dcpb.JobsLoads{}
	return list, t.confirmed(ctx, func() error {
		t.noteRemovedLocked()
		removed := func(n *scheduler.Node) bool { return n.Removed }
		nodes := slices.DeleteFunc(slices.Clone(t.broker.Cell.Nodes()), removed)
		for i := q.From; i < uint64(len(nodes)) && len(list.Loads) < page(q); i++ {
			load := t.broker.Cell.Load(nodes[i])
			load.Gpus = s.cfg.heldGPUs(p, nodes[i])
			list.Loads = append(list.Loads, load)
		}
		return nil
	})
}
