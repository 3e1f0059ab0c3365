package service

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/logs/store"
	"missingos/srv/segment"
	"missingos/srv/tree"
)

// A Setting is a number that holds for all nodes. 0 means unlimited.
type Setting string

// The settings.
const (
	Retention      Setting = "retention"       // in nanoseconds
	RetentionBytes Setting = "retention-bytes" // on each node, and again for its copies in /dc/data
	Rate           Setting = "rate"            // bytes a second of one job, user or syslog sender on one node
)

func (name Setting) byDefault() int64 {
	switch name {
	case Retention:
		return int64(7 * 24 * time.Hour)
	case RetentionBytes:
		return 1 << 30
	}
	return 4 << 20
}

const (
	gossipPeers = 3
	gossipFirst = 200 * time.Millisecond // after the start; it doubles until the peers have answered
	gossipEvery = 5 * time.Minute
)

// settings spread by gossip, and the latest change wins. If they were only in /dc/data (settings_stored.go), they could
// not be changed, or learned by a new node, while the cluster is in the trouble that fills its logs.
type settings struct {
	dir     string
	current atomic.Pointer[dcpb.LogSettings] // never changed in place
	saving  sync.Mutex

	changed      chan struct{} // holds a token until a change has been compared with the stored settings
	readStored   atomic.Bool
	storeFailure atomic.Pointer[error] // while comparisons keep failing
}

func (s *settings) load(dir string) {
	loaded := &dcpb.LogSettings{}
	_ = proto.Unmarshal(store.LoadSettings(dir), loaded) // what is missing comes from the other nodes
	s.dir, s.changed = dir, make(chan struct{}, 1)
	s.current.Store(loaded)
}

// merge takes over the later values. They hold even if saving them fails: a shorter retention may be the cure for that.
func (s *settings) merge(other *dcpb.LogSettings) (changed bool, err error) {
	s.saving.Lock()
	defer s.saving.Unlock()
	values := map[string]*dcpb.LogSettings_Value{}
	maps.Copy(values, s.current.Load().Values)
	for name, v := range other.GetValues() {
		old := values[name]
		if cmp.Or(cmp.Compare(v.GetChangedNs(), old.GetChangedNs()), cmp.Compare(v.GetValue(), old.GetValue())) > 0 {
			values[name], changed = v, true
		}
	}
	if !changed {
		return false, nil
	}
	merged := &dcpb.LogSettings{Values: values}
	s.current.Store(merged)
	encoded, err := proto.Marshal(merged)
	if err != nil {
		return true, err
	}
	return true, store.SaveSettings(s.dir, encoded)
}

// Setting returns the value that holds on this node.
func (s *Service) Setting(name Setting) int64 {
	if v, ok := s.settings.current.Load().Values[string(name)]; ok {
		return v.GetValue()
	}
	return name.byDefault()
}

// Set changes a setting on all nodes that answer. The others learn of it when they are back.
func (s *Service) Set(ctx context.Context, name Setting, value int64) error {
	if err := s.authorizeAdmin(ctx); err != nil {
		return err
	}
	if s.env.Worker {
		return dc.Errorf(dc.Denied, "", "", "this node is a worker; change the settings on a full member")
	}
	at := max(s.env.Now().UnixNano(), s.settings.current.Load().Values[string(name)].GetChangedNs()+1)
	change := map[string]*dcpb.LogSettings_Value{string(name): {Value: value, ChangedNs: at}}
	err := s.adopt(&dcpb.LogSettings{Values: change})
	s.exchange(dc.WithPrincipal(ctx, dc.System(s.env.Node)), s.others())
	if s.mayReadCopies() {
		_ = s.syncStored(ctx, storeTimeout) // keepStored tries again
	}
	return err
}

func (s *Service) adopt(other *dcpb.LogSettings) error {
	changed, err := s.settings.merge(other)
	if changed {
		s.limiter.forget()
		s.applyRetention()
		s.copier.Wake()
		chans.Wake(s.settings.changed)
	}
	return err
}

func (s *Service) retention() segment.Retention {
	if s.isAudit() {
		return segment.Retention{Age: auditAge, Bytes: auditBytes}
	}
	return segment.Retention{Age: time.Duration(s.Setting(Retention)), Bytes: s.Setting(RetentionBytes)}
}

func (s *Service) others() []tree.Member {
	all := slices.Clone(s.env.Directory.Members())
	return slices.DeleteFunc(all, func(m tree.Member) bool { return m.ID == s.env.Node })
}

// exchange tells whether there are nodes, and all of them have answered.
func (s *Service) exchange(ctx context.Context, nodes []tree.Member) bool {
	if len(nodes) == 0 {
		return false
	}
	answers, missing := tree.Gather[dcpb.LogSettings](ctx, s.env.Fanout, tree.Call{
		Method: dcpb.Log_Exchange_FullMethodName, Nodes: nodes,
		Request: &dcpb.LogExchangeRequest{Settings: s.settings.current.Load()},
	})
	for _, a := range answers {
		if a.Node.Worker { // it has no say in them
			continue
		}
		if err := s.adopt(a.Reply); err != nil {
			s.noteProblem(err)
		}
	}
	return len(missing) == 0
}

func (s *Service) gossip(ctx context.Context) {
	backoff := retry.Backoff{First: gossipFirst, Max: gossipEvery}
	for backoff.Wait(ctx) {
		nodes := slices.DeleteFunc(s.others(), func(m tree.Member) bool { return m.Worker })
		rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		if s.exchange(ctx, nodes[:min(len(nodes), gossipPeers)]) {
			backoff.First = gossipEvery
		}
	}
}
