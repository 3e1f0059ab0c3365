package svc

import (
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/handover"
	"missingos/srv/dcpb"
	"missingos/srv/svc/svcpb"
)

// Names in the handover.State.
const (
	registrationsName = "svc-registrations"
	cacheName         = "svc-cache"
)

// tellTimeout bounds the wait for replicas that do not answer.
const tellTimeout = time.Second

// stoppedNodes has the last lists of the nodes whose daemons are restarting. They cannot repeat those to a new leader,
// so every replica of the jobs group keeps them.
type stoppedNodes struct {
	added chan struct{} // has a token when there is a new list

	mu    sync.Mutex
	lists map[dc.NodeID]stoppedList
	swept time.Time
}

// A stoppedList without a request stands for a running daemon, so that a list that is relayed late is ignored.
type stoppedList struct {
	request *svcpb.AnnounceRequest
	serial  int64
	until   time.Time
}

// note keeps a node's list for a time, unless it has the same or a later one. It returns the one that it has then.
func (s *stoppedNodes) note(node dc.NodeID, r *svcpb.AnnounceRequest, lasts time.Duration) stoppedList {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if old := s.lists[node]; old.serial >= r.Serial && now.Before(old.until) {
		return old
	}
	if now.Sub(s.swept) > dc.RestartHold {
		s.dropExpiredLocked()
	}
	list := stoppedList{serial: r.Serial, until: now.Add(lasts)}
	if r.Restarting {
		list.request = r
		chans.Wake(s.added)
	}
	if s.lists == nil {
		s.lists = map[dc.NodeID]stoppedList{}
	}
	s.lists[node] = list
	return list
}

func (s *stoppedNodes) all() map[dc.NodeID]stoppedList {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropExpiredLocked()
	all := map[dc.NodeID]stoppedList{}
	for node, list := range s.lists {
		if list.request != nil {
			all[node] = list
		}
	}
	return all
}

func (s *stoppedNodes) dropExpiredLocked() {
	s.swept = time.Now()
	maps.DeleteFunc(s.lists, func(_ dc.NodeID, l stoppedList) bool { return time.Now().After(l.until) })
}

// A replicaCaller is a [Cluster] that also reaches the followers of a group.
type replicaCaller interface {
	Leader(dc.GroupID) []dc.NodeID
	OnNode(context.Context, dc.NodeID, client.Call) error
}

var _ replicaCaller = (*client.Client)(nil)

// tellReplicas sends the list to all replicas of the jobs group.
func (r *Registrar) tellReplicas(ctx context.Context) {
	cluster, ok := r.cfg.Cluster.(replicaCaller)
	g, err := r.cfg.Cluster.Group(dc.KindJobs)
	if !ok || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(ctx, dc.System(r.cfg.Node)), tellTimeout)
	defer cancel()
	_, request := r.prepare(r.list(), nil)
	send := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := svcpb.NewRegistryClient(cc).Announce(ctx, request(h))
		return err
	}
	var all sync.WaitGroup
	for _, node := range cluster.Leader(g) {
		all.Go(func() { _ = cluster.OnNode(ctx, node, send) }) // a follower takes note, and answers dc.NotLeader
	}
	all.Wait()
}

type savedRegistrations struct {
	Serial  int64
	Entries []savedEntry
}

type savedEntry struct {
	Name string
	Port uint32
	By   dc.Principal
}

// Suspend is [Registrar.Close] for a planned restart: the registrations stay, and go to next.
func (r *Registrar) Suspend(ctx context.Context, next *handover.State) error {
	var saved savedRegistrations
	for _, e := range r.list() {
		by := e.by
		by.Command = strings.ToValidUTF8(by.Command, "?")
		saved.Entries = append(saved.Entries, savedEntry{e.name, e.port, by})
	}
	if len(saved.Entries) == 0 {
		return nil
	}
	r.mu.Lock()
	r.restarting = true
	r.mu.Unlock()
	r.tellReplicas(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	saved.Serial = r.serial
	return handover.Put(next, registrationsName, saved)
}

// Resume continues the registrations of the previous daemon. It must come before any other call. Those that have not
// been claimed when from is settled end.
func (r *Registrar) Resume(from *handover.State) {
	saved, ok := handover.Take[savedRegistrations](from, registrationsName)
	if !ok {
		return
	}
	for _, e := range saved.Entries {
		r.entries = append(r.entries, &entry{name: e.Name, port: e.Port, by: e.By, unclaimed: true})
	}
	r.serial, r.settled = saved.Serial, from.Settled()
	chans.Wake(r.changed)
}

// Claim is [Registrar.Register] for what a user has registered under the previous daemon. It returns nil if that has
// ended.
func (r *Registrar) Claim(uid uint32, name string, port uint32) (end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range r.entries {
		if e.unclaimed && e.by.UID == uid && e.name == name && e.port == port {
			e.unclaimed = false
			return func() { r.remove(func(other *entry) bool { return other == e }) }
		}
	}
	return nil
}

type savedCache struct {
	All, Complete bool
	Services      []byte // a dcpb.SvcWatchReply
}

// Suspend leaves the copy to the next daemon, which can then answer before it has heard from a leader.
func (c *Cache) Suspend(next *handover.State) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	saved, all := savedCache{All: c.all, Complete: c.complete}, &dcpb.SvcWatchReply{}
	for _, s := range c.services {
		all.Services = append(all.Services, s)
	}
	if saved.Services, err = proto.Marshal(all); err != nil {
		return err
	}
	return handover.Put(next, cacheName, saved)
}

// Resume takes the copy of the previous daemon. It must come before any other call.
func (c *Cache) Resume(from *handover.State) {
	saved, ok := handover.Take[savedCache](from, cacheName)
	all := &dcpb.SvcWatchReply{}
	if !ok || saved.All != c.all || proto.Unmarshal(saved.Services, all) != nil {
		return
	}
	c.complete = saved.Complete
	for _, s := range all.Services {
		c.noteLookup(s.Name)
		c.services[s.Name] = s
	}
}
