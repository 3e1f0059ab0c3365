package svc

import (
	"context"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/internal/longlock"
	"missingos/srv/svc/svcpb"
)

// leader is the state of one term of leadership.
type leader struct {
	jobs    Jobs
	over    <-chan struct{}
	settled chan struct{} // closed after settleTime
	watched chan struct{} // has a token when the first watcher has come

	refreshing longlock.Mutex

	mu sync.Mutex
	// current says that ofJobs is being kept up to date, which it is only while there are watchers.
	current    bool
	ofJobs     map[string]*dcpb.SvcService
	registered map[string]*registration
	byNode     map[dc.NodeID]*announcement
	watchers   map[string]map[*watcher]bool // by name; "" has those who watch all
}

// A registration is a name that programs of one user have registered.
type registration struct {
	uid   uint32
	nodes map[dc.NodeID]*announcement
	shown *dcpb.SvcService // nil if it has to be built again
}

// An announcement is the accepted part of a node's last list.
type announcement struct {
	node, host string
	serial     int64
	ttl        time.Duration
	ports      map[string][]uint32 // by name, sorted
	expiry     *time.Timer
}

type watcher struct {
	names   []string
	changed chan struct{}
	dirty   map[string]bool // nil until the first state has been taken
}

func newLeader(jobs Jobs, over <-chan struct{}) *leader {
	return &leader{
		jobs: jobs, over: over, settled: make(chan struct{}), watched: make(chan struct{}, 1),
		ofJobs: map[string]*dcpb.SvcService{}, registered: map[string]*registration{},
		byNode: map[dc.NodeID]*announcement{}, watchers: map[string]map[*watcher]bool{},
	}
}

// run follows the jobs while somebody watches.
func (l *leader) run(ctx context.Context) {
	if !retry.Sleep(ctx, settleTime) {
		return
	}
	close(l.settled)
	for l.await(ctx, l.watched) == nil {
		for l.hasWatchers() {
			select {
			case <-l.jobs.Changed():
			case <-time.After(checkEvery):
			case <-ctx.Done():
				return
			}
			began := time.Now()
			_ = l.refresh(ctx, true) // without a quorum the watchers keep what they have
			// This keeps the share of the leader's time small, however many tasks there are.
			retry.Sleep(ctx, min(10*time.Since(began), time.Second))
		}
	}
}

func (l *leader) await(ctx context.Context, event <-chan struct{}) error {
	select {
	case <-event:
		return nil
	case <-l.over:
		return errNotLeader
	case <-ctx.Done():
		return dc.Errorf(dc.Unavailable, "svc", "", "%w", ctx.Err())
	}
}

// refresh takes in what has changed in the jobs. Without always it does so only if nobody else keeps doing it.
func (l *leader) refresh(ctx context.Context, always bool) error {
	l.mu.Lock()
	needless := l.current && !always
	l.mu.Unlock()
	if needless {
		return nil
	}
	l.refreshing.Lock()
	defer l.refreshing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	changes, err := l.jobs.Changes(ctx)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range changes {
		s.Endpoints = s.Endpoints[:min(len(s.Endpoints), MaxEndpoints)]
		s.Unready = s.Unready[:min(len(s.Unready), MaxEndpoints)]
		if l.ofJobs[s.Name] = s; s.Gone {
			delete(l.ofJobs, s.Name)
		}
		l.tellLocked(s.Name)
	}
	l.current = len(l.watchers) > 0
	return nil
}

func (l *leader) hasWatchers() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.watchers) > 0
}

func (l *leader) watch(names []string) *watcher {
	w := &watcher{names: names, changed: make(chan struct{}, 1)}
	if len(names) == 0 {
		w.names = []string{""}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range w.names {
		if l.watchers[name] == nil {
			l.watchers[name] = map[*watcher]bool{}
		}
		l.watchers[name][w] = true
	}
	chans.Wake(l.watched)
	return w
}

func (l *leader) unwatch(w *watcher) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range w.names {
		if delete(l.watchers[name], w); len(l.watchers[name]) == 0 {
			delete(l.watchers, name)
		}
	}
	l.current = l.current && len(l.watchers) > 0
}

func (l *leader) tellLocked(name string) {
	for _, key := range [...]string{name, ""} {
		for w := range l.watchers[key] {
			if w.dirty != nil {
				w.dirty[name] = true
				chans.Wake(w.changed)
			}
		}
	}
}

// take returns what a watcher has not been sent yet.
func (l *leader) take(w *watcher) (services []*dcpb.SvcService) {
	l.mu.Lock()
	defer l.mu.Unlock()
	names := w.names
	if w.dirty != nil {
		names = slices.Collect(maps.Keys(w.dirty))
	} else if names[0] == "" {
		names = slices.AppendSeq(slices.Collect(maps.Keys(l.ofJobs)), maps.Keys(l.registered))
	}
	w.dirty = map[string]bool{}
	for _, name := range names {
		s := l.ofJobs[name]
		if s == nil {
			s = l.registeredLocked(name)
		}
		services = append(services, s)
	}
	return services
}

func (l *leader) registeredLocked(name string) *dcpb.SvcService {
	r := l.registered[name]
	if r == nil {
		return &dcpb.SvcService{Name: name, Gone: true}
	}
	if r.shown != nil {
		return r.shown
	}
	var endpoints []*work.Endpoint
	for _, id := range slices.Sorted(maps.Keys(r.nodes)) {
		a := r.nodes[id]
		for _, port := range a.ports[name] {
			endpoints = append(endpoints, &work.Endpoint{
				Address: net.JoinHostPort(a.host, strconv.Itoa(int(port))), Node: a.node,
				Task: uint32(len(endpoints)), ServicePort: port,
			})
		}
	}
	r.shown = &dcpb.SvcService{
		Name: name, Uid: r.uid, Ports: []string{""}, Endpoints: endpoints[:min(len(endpoints), MaxEndpoints)],
	}
	return r.shown
}

func (l *leader) endpoints(name string) []*work.Endpoint {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.registeredLocked(name).Endpoints
}

func (l *leader) names(after string, limit int) (names []string) {
	l.mu.Lock()
	for name := range l.registered {
		if name > after {
			names = append(names, name)
		}
	}
	l.mu.Unlock()
	slices.Sort(names)
	return names[:min(len(names), limit)]
}

func (l *leader) takenLocked(name string, uid uint32) error {
	if r := l.registered[name]; r != nil && r.uid != uid {
		return dc.Errorf(dc.Exists, "", "", "a program of uid %d has registered the name %s in /dc/svc", r.uid, name)
	}
	return nil
}

// announce makes the entries that are not refused a node's list. It refuses those whose names other users hold.
func (l *leader) announce(node dc.NodeID, a *announcement, entries []*svcpb.Entry, refused []error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	old := l.byNode[node]
	if old == nil {
		old = &announcement{}
	} else if old.serial > a.serial {
		return dc.Errorf(dc.Unavailable, "svc.register", "", "a later list of this node has arrived first")
	} else {
		old.expiry.Stop()
	}
	kept := map[string]bool{}
	for i, e := range entries {
		kept[e.Name] = kept[e.Name] || refused[i] == nil && l.takenLocked(e.Name, e.By.GetUid()) == nil
	}
	l.withdrawLocked(node, old, kept)
	a.ports = map[string][]uint32{}
	for i, e := range entries {
		if refused[i] == nil {
			refused[i] = l.addLocked(node, a, e)
		}
	}
	for name, ports := range a.ports {
		if !kept[name] || a.host != old.host || !slices.Equal(ports, old.ports[name]) {
			l.registered[name].shown = nil
			l.tellLocked(name)
		}
	}
	l.byNode[node] = a
	a.expiry = time.AfterFunc(a.ttl, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.byNode[node] == a {
			l.withdrawLocked(node, a, nil)
			delete(l.byNode, node)
		}
	})
	return nil
}

func (l *leader) addLocked(node dc.NodeID, a *announcement, e *svcpb.Entry) error {
	if err := l.takenLocked(e.Name, e.By.GetUid()); err != nil {
		return err
	}
	if l.registered[e.Name] == nil {
		l.registered[e.Name] = &registration{uid: e.By.GetUid(), nodes: map[dc.NodeID]*announcement{}}
	}
	l.registered[e.Name].nodes[node] = a
	if at, found := slices.BinarySearch(a.ports[e.Name], e.Port); !found {
		a.ports[e.Name] = slices.Insert(a.ports[e.Name], at, e.Port)
	}
	return nil
}

// withdrawLocked takes a node out of the names in its announcement, except those that are kept.
func (l *leader) withdrawLocked(node dc.NodeID, a *announcement, kept map[string]bool) {
	for name := range a.ports {
		if kept[name] {
			continue
		}
		r := l.registered[name]
		if delete(r.nodes, node); len(r.nodes) == 0 {
			delete(l.registered, name)
		}
		r.shown = nil
		l.tellLocked(name)
	}
}
