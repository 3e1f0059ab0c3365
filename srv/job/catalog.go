package job

import (
	"context"
	"hash/maphash"
	"net"
	"slices"
	"strconv"
	"time"

	"missingos/scheduler"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

// A Registry keeps the names of /dc/svc that are not jobs.
type Registry interface {
	// Lead runs for as long as this node leads the jobs group.
	Lead(context.Context, *Catalog)
	// Taken says dc.Exists if a program of another user has registered the name.
	Taken(name string, uid uint32) error
}

// A Catalog shows the live services of one leader's term.
type Catalog struct {
	t       *term
	changed chan struct{}
	seed    maphash.Seed
	live    map[string]uint64 // job ids by name; guarded by t.mu
	shown   map[string]uint64 // digests of what Changes has returned, by name
}

func newCatalog(t *term) *Catalog {
	return &Catalog{
		t: t, changed: make(chan struct{}, 1), seed: maphash.MakeSeed(),
		live: map[string]uint64{}, shown: map[string]uint64{},
	}
}

func (t *term) leadRegistry(ctx context.Context) {
	if t.cfg.Registry != nil {
		t.cfg.Registry.Lead(ctx, t.catalog)
	}
}

// noteLocked takes in the new records of jobs.
func (c *Catalog) noteLocked(jobs []*work.Job) {
	for _, j := range jobs {
		switch {
		case j.Kind.Endless() && !j.Ended():
			c.live[j.Name] = max(c.live[j.Name], j.Id) // after a chown, the earlier run may still be stopping
		case c.live[j.Name] == j.Id:
			delete(c.live, j.Name)
		default:
			continue
		}
		chans.Wake(c.changed)
	}
}

// Changed has a token after a command has changed a service. A node that falls silent gives none.
func (c *Catalog) Changed() <-chan struct{} { return c.changed }

// Has tells whether a live service has the name.
func (c *Catalog) Has(name string) bool {
	c.t.lock()
	defer c.t.mu.Unlock()
	return c.live[name] != 0
}

// Changes returns the services that differ from what earlier calls have returned. It takes time in proportion to the
// tasks of all services, and must not be called concurrently.
func (c *Catalog) Changes(ctx context.Context) (changes []*dcpb.SvcService, err error) {
	c.t.lock()
	names := c.differingLocked()
	c.t.mu.Unlock()
	if len(names) == 0 {
		return nil, nil
	}
	// A leader that is cut off hears from no node. It must not report them all as silent.
	err = c.t.confirmed(ctx, func() error {
		for _, name := range names {
			if j := c.t.broker.Cell.Job(c.live[name]); j != nil {
				changes, c.shown[name] = append(changes, c.describeLocked(j)), c.digestLocked(j)
			} else {
				changes = append(changes, &dcpb.SvcService{Name: name, Gone: true})
				delete(c.shown, name)
			}
		}
		return nil
	})
	return changes, err
}

func (c *Catalog) differingLocked() (names []string) {
	for name := range c.shown {
		if c.t.broker.Cell.Job(c.live[name]) == nil {
			names = append(names, name)
		}
	}
	for name, id := range c.live {
		if j := c.t.broker.Cell.Job(id); j != nil && c.digestLocked(j) != c.shown[name] {
			names = append(names, name)
		}
	}
	return names
}

// digestLocked covers all that describeLocked depends on: a fencing token stands for an attempt's node. The ports of
// an image come later.
func (c *Catalog) digestLocked(j *scheduler.Job) uint64 {
	digest, now := maphash.Comparable(c.seed, [2]uint64{j.Id, uint64(j.Version)}), time.Now()
	for _, task := range j.Tasks {
		if c.t.healthyLocked(j, task, now) {
			digest += maphash.Comparable(c.seed, task.Fence) * (2*uint64(task.Index) + 1)
			for _, port := range task.Ports {
				digest += maphash.Comparable(c.seed, [2]uint64{task.Fence, uint64(port)})
			}
		} else if c.t.reachableUnreadyLocked(j, task, now) {
			digest += maphash.Comparable(c.seed, [3]uint64{task.Fence, uint64(task.Index), uint64(len(task.Ports))})
		}
	}
	return digest
}

func (c *Catalog) describeLocked(j *scheduler.Job) *dcpb.SvcService {
	s, now := &dcpb.SvcService{Name: j.Name, Uid: j.Owner.GetUid(), Job: j.Id}, time.Now()
	addRoutes(s, j.Versions[j.Version], -1)
	for _, p := range j.Versions[j.Version].ServicePorts() {
		s.Ports = append(s.Ports, p.Name)
	}
	for _, task := range j.Tasks {
		if !c.t.healthyLocked(j, task, now) {
			if c.t.reachableUnreadyLocked(j, task, now) {
				s.Unready = append(s.Unready, c.endpointsLocked(j, task)...)
			}
			continue
		}
		v, first := j.Versions[task.Version], len(s.Endpoints)
		for _, e := range c.endpointsLocked(j, task) {
			if v.UsesImagePorts() && !slices.Contains(s.Ports, e.PortName) {
				s.Ports = append(s.Ports, e.PortName)
			}
			s.Endpoints = append(s.Endpoints, e)
		}
		addRoutes(s, v, first)
	}
	return s
}

func (c *Catalog) endpointsLocked(j *scheduler.Job, task *work.Task) (endpoints []*work.Endpoint) {
	n, v := c.t.broker.Cell.Node(task.Node), j.Versions[task.Version]
	ports := v.TaskPorts(task.Ports)
	for i, p := range ports[:min(len(ports), len(task.Ports))] {
		endpoints = append(endpoints, &work.Endpoint{
			Address: net.JoinHostPort(n.Host, strconv.Itoa(int(task.Ports[i]))), Task: task.Index, Node: n.Name,
			PortName: p.Name, ServicePort: uint32(p.Number), Private: v.Private, Keep: v.KeepDisconnected,
			Published: publishedAt(n, v, task, p.Name),
		})
	}
	return endpoints
}

// publishedAt is the address at which a task publishes the named port in TCP for other machines, or "".
func publishedAt(n *scheduler.Node, v *scheduler.Version, task *work.Task, name string) string {
	for _, p := range v.Published(task.Ports) {
		if p.Name == name && !p.Loopback && !p.UDP {
			return net.JoinHostPort(n.Host, strconv.Itoa(p.Number))
		}
	}
	return ""
}

// ready tells whether a task has passed its health check and is meant to go on. A frozen job keeps its
// endpoints, or its tasks would not find each other right after the thaw.
func ready(j *scheduler.Job, task *work.Task) bool {
	return goesOn(j, task) && task.ReadyMs != 0
}

func goesOn(j *scheduler.Job, task *work.Task) bool {
	return task.Staying() && j.Phase == work.Job_RUNNING && (!j.Paused || j.Freeze != nil)
}

// healthyLocked tells whether a task is ready, on a node that has been heard from lately or whose daemon restarts.
func (t *term) healthyLocked(j *scheduler.Job, task *work.Task, now time.Time) bool {
	return ready(j, task) && t.heardLocked(task, now)
}

// reachableUnreadyLocked tells whether peers may connect to a task whatever its health.
func (t *term) reachableUnreadyLocked(j *scheduler.Job, task *work.Task, now time.Time) bool {
	return goesOn(j, task) && task.State == work.Task_RUNNING && j.Versions[task.Version].ReachableUnready &&
		t.heardLocked(task, now)
}

func (t *term) heardLocked(task *work.Task, now time.Time) bool {
	l, n := t.leases[task.Node], t.broker.Cell.Node(task.Node)
	return l != nil && (now.Sub(l.heard) < silence || n.Restarting) && task.Fence > n.LostThrough
}
