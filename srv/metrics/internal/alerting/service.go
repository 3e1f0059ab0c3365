package alerting

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/metrics/history"
	"missingos/srv/metrics/internal/rules"
	"missingos/srv/tree"
)

// Config is what a Service builds on. All fields are required.
type Config struct {
	Env      *tree.Env
	Files    Files
	Interval time.Duration // between two samples
	// Checks bound what a rule file may cost.
	Checks rules.Options
	// Session starts the queries of one owner in one round.
	Session func(at time.Time) Session
	// Record stores the results of a round, and ends all other series. It is called in every round, also on a node that
	// does not evaluate. It returns the owners who have too many series.
	Record func(at time.Time, results []Recorded) (overLimit []Owner)
	// BuiltIn returns the built-in alerts of all nodes. unknown tells whether an alert that is not among them may still
	// have its cause. With fresh, no node answers from its last sample.
	BuiltIn func(ctx context.Context, fresh bool) (found []*dcpb.AlertingAlert, unknown func(*dcpb.AlertingAlert) bool)
}

// An Owner is the user as whom a file's rules are evaluated.
type Owner struct {
	UID   uint32
	Admin bool
}

// Recorded is the samples of one owner in one round.
type Recorded struct {
	Owner   Owner
	Samples []history.Sample
}

// A Service is the alerting of one node.
type Service struct {
	cfg   Config
	env   *tree.Env
	store store
	// tick is the time between two messages of the evaluator, and between two looks at the built-in alerts.
	tick time.Duration

	// Each holds a token while its loop has work.
	wakeSync, wakeSave, wakeReload chan struct{}
	changing                       chan struct{} // holds a token during a change of the configuration

	mu     sync.Mutex
	config *dcpb.AlertingConfig // it is replaced, never changed
	stale  bool                 // the stored one may differ
	ledger ledger
	// stepDown ends this node's time as the evaluator. It is nil on all other nodes.
	stepDown context.CancelFunc
	heard    time.Time // from the evaluator
	peers    map[dc.NodeID]peer
	failures map[string]string // their causes, by receiver
}

// New makes the service from what an earlier run has left on the disk.
func New(cfg Config) *Service {
	s := &Service{
		cfg: cfg, env: cfg.Env, store: store{cfg.Files, cfg.Env.Node},
		tick:     min(max(cfg.Interval/2, time.Second), 5*time.Second),
		wakeSync: make(chan struct{}, 1), wakeSave: make(chan struct{}, 1), wakeReload: make(chan struct{}, 1),
		changing: make(chan struct{}, 1), stale: true, peers: map[dc.NodeID]peer{}, failures: map[string]string{},
	}
	s.ledger.now = cfg.Env.Now
	s.restore()
	return s
}

// Dir is where a node keeps the files of alerting.
func Dir(env *tree.Env) string { return filepath.Join(env.Dir, "alerting") }

// Register adds the RPCs.
func (s *Service) Register(r grpc.ServiceRegistrar) { dcpb.RegisterAlertingServer(r, server{s: s}) }

// Guard returns the rows of the RPCs. The handlers judge their callers themselves.
func (s *Service) Guard() guard.Table {
	return guard.Table{
		dcpb.Alerting_Files_FullMethodName: {Class: guard.User},
		dcpb.Alerting_Sync_FullMethodName:  {Class: guard.Members},
	}
}

// Run does the work of a full member until ctx ends. ctx must have the daemon's principal.
func (s *Service) Run(ctx context.Context) {
	saving, stopSaving := context.WithCancel(context.WithoutCancel(ctx))
	var saver, loops sync.WaitGroup
	saver.Go(func() { s.saveChanges(saving) })
	loops.Go(func() { s.reloadWhenStale(ctx) })
	loops.Go(func() { s.evaluateRules(ctx) })
	for s.standBy(ctx) {
		s.lead(ctx)
	}
	loops.Wait()
	stopSaving()
	saver.Wait()
}

// Firing returns the alerts of rules that fire, as far as this node knows. It returns nil if it is no candidate.
func (s *Service) Firing(visible func(owner uint32) bool) *dcpb.AlertingState {
	if !s.configured() || !s.isCandidate() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	firing := &dcpb.AlertingState{ChangedMs: s.ledger.changed}
	for _, a := range s.ledger.alerts {
		if a.File != "" && isFiring(a) && visible(a.Owner) {
			firing.Alerts = append(firing.Alerts, &dcpb.AlertingAlert{
				File: a.File, Labels: outerLabels(a), Annotations: a.Annotations, FiredMs: a.FiredMs,
			})
		}
	}
	return firing
}

func (s *Service) currentConfig() *dcpb.AlertingConfig {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.config
}

// configured is false in a cluster that has never had a rule or a receiver. Nothing is sent there.
func (s *Service) configured() bool { return s.currentConfig().ChangedMs != 0 }

// candidates lists by id the nodes that hold the meta group.
func (s *Service) candidates() (nodes []tree.Member) {
	groups := s.env.Map().GetGroups()
	if len(groups) == 0 || dc.GroupID(groups[0].Id) != dc.MetaGroup {
		return nil
	}
	for _, id := range slices.Sorted(slices.Values(groups[0].Nodes)) {
		if m, ok := s.env.Directory.Member(dc.NodeID(id)); ok && !m.Removed {
			nodes = append(nodes, m)
		}
	}
	return nodes
}

func (s *Service) isSelf(m tree.Member) bool { return m.ID == s.env.Node }
func (s *Service) isCandidate() bool         { return slices.ContainsFunc(s.candidates(), s.isSelf) }

// edit changes the ledger if this node is the evaluator, and has the change saved and sent.
func (s *Service) edit(change func(*ledger)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if before := s.ledger.changed; s.stepDown != nil {
		if change(&s.ledger); s.ledger.changed != before {
			chans.Wake(s.wakeSync)
			chans.Wake(s.wakeSave)
		}
	}
}

func (s *Service) stateLocked() *dcpb.AlertingState {
	l := &s.ledger
	return proto.CloneOf(&dcpb.AlertingState{ChangedMs: l.changed, Alerts: l.alerts, Author: l.author})
}

// pause waits for d or for a token. It returns false if ctx has ended.
func pause(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
