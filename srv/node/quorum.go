package node

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
)

// A group has lost its quorum when it was without a leader at so many checks in a row. Counting checks instead of
// seconds keeps a pause of this process from raising the warning.
const (
	quorumEvery = time.Second
	lostChecks  = 5
	// startChecks applies until a replica has seen its first leader, because the other nodes may be starting too.
	startChecks = 30
	// quorumLogChecks is the least number of checks between two rounds of log lines.
	quorumLogChecks = 5
	maxLoggedGroups = 8
)

// A quorumWatch notices when meta or groups that this node votes in lose their quorum, and when they have one again.
type quorumWatch struct {
	log   *slog.Logger
	names func(groups []uint64) []string

	logged map[uint64]bool // the groups whose loss has been logged
	quiet  int             // checks until the next line may be logged

	mu     sync.Mutex
	groups map[dc.GroupID]leaderless // replaced, never changed
}

// leaderless says for how long a group has had no leader.
type leaderless struct {
	checks    int
	since     time.Time
	hadLeader bool
}

func (l leaderless) lost() bool {
	return l.checks >= startChecks || l.hadLeader && l.checks >= lostChecks
}

// watchQuorums checks until ctx ends. A check reads Raft's memory only, so it wakes no hibernating shard.
func (n *Node) watchQuorums(ctx context.Context) {
	every(ctx, quorumEvery, func() {
		led := map[dc.GroupID]bool{}
		follows := n.space.check() == nil // a node that cannot store a new term does not learn of its leader
		for _, m := range n.replicas.all() {
			if leader, _ := m.group.Leader(); leader != 0 || follows && n.votesIn(m) {
				led[m.id] = leader != 0
			}
		}
		if _, ok := led[dc.MetaGroup]; !ok { // only its leader confirms the map
			led[dc.MetaGroup] = n.directory.fresh(mapFreshness)
		}
		n.quorums.check(led, time.Now())
	})
}

// votesIn tells whether a leader would talk to this replica. None talks to one that has not joined yet or has left.
func (n *Node) votesIn(m *member) bool {
	votes := func(v consensus.Member) bool { return v.Node == n.id.Node && v.Voter }
	return slices.Contains(n.directory.Replicas(m.id), n.id.Node) &&
		slices.ContainsFunc(m.group.Status().Members, votes)
}

// check takes, for each group, whether it has a leader now. Only one goroutine calls it.
func (w *quorumWatch) check(led map[dc.GroupID]bool, now time.Time) {
	groups := make(map[dc.GroupID]leaderless, len(led))
	for g, hasLeader := range led {
		l := w.groups[g]
		if hasLeader {
			l = leaderless{hadLeader: true}
		} else if l.checks++; l.checks == 1 {
			l.since = now
		}
		groups[g] = l
	}
	w.mu.Lock()
	w.groups = groups
	w.mu.Unlock()
	if w.quiet = max(0, w.quiet-1); w.quiet == 0 {
		w.logChanges(led)
	}
}

func (w *quorumWatch) logChanges(led map[dc.GroupID]bool) {
	var lost, back []uint64
	for g, l := range w.groups {
		switch id := uint64(g); {
		case l.lost() && !w.logged[id]:
			lost, w.logged[id] = append(lost, id), true
		case led[g] && w.logged[id]:
			back = append(back, id)
		}
	}
	maps.DeleteFunc(w.logged, func(id uint64, _ bool) bool {
		hasLeader, watched := led[dc.GroupID(id)]
		return hasLeader || !watched
	})
	w.logGroups("quorum lost: this node finds no leader for these groups; check that most of their nodes are up", lost)
	w.logGroups("quorum restored: these groups have a leader again", back)
}

func (w *quorumWatch) logGroups(message string, groups []uint64) {
	if len(groups) == 0 {
		return
	}
	slices.Sort(groups)
	names := strings.Join(w.names(groups[:min(len(groups), maxLoggedGroups)]), ",")
	if len(groups) > maxLoggedGroups {
		names += ",..."
	}
	w.log.Warn(message, "count", len(groups), "groups", names, "without_quorum", len(w.logged))
	w.quiet = quorumLogChecks
}

// lostSince returns since when a group has had no leader, or the zero time unless it has lost its quorum.
func (w *quorumWatch) lostSince(g dc.GroupID) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	if l := w.groups[g]; l.lost() {
		return l.since
	}
	return time.Time{}
}
