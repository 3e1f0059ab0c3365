package group

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// A Caller says who sends a request.
type Caller struct {
	Group    string
	Member   string // empty for one who has no id yet
	UID      uint32
	Instance string // of a static member
}

// A Protocol is a way to assign partitions, with what a member tells the leader for it.
type Protocol struct {
	Name     string
	Metadata []byte
}

// A Join is what a member asks for. The coordinator keeps its slices.
type Join struct {
	Caller
	ClientID, Host     string
	Session, Rebalance time.Duration // timeouts
	ProtocolType       string
	Protocols          []Protocol // the preferred one first
	Topics             []string   // that it subscribes to, sorted
	Granted            []string   // those of them in which the user may use a group of this name, sorted
	RequireID          bool       // a new member first gets kerr.MemberIDRequired with its id
}

// Joined is the answer to a [Join].
type Joined struct {
	Member, Leader, Protocol string
	Generation               int32
	Members                  []Member // only for the leader
}

// Synced is a member's part in a generation.
type Synced struct {
	Assignment []byte
	Serial     uint64 // of the generation
	Membership uint64 // identifies the group until it has no members
	Granted    []string
}

// A Member is described with the metadata of its group's protocol.
type Member struct {
	ID, ClientID, Host   string
	Metadata, Assignment []byte
	Instance             string
}

// A Description is how a group stands.
type Description struct {
	Name, State, ProtocolType, Protocol string
	Members                             []Member
	Own                                 bool     // the user who asks has a member in it
	Granted                             []string // the topics of all members
}

// A Coordinator has the groups of a cluster. It is safe for concurrent use.
type Coordinator struct {
	mu      sync.Mutex
	closed  bool
	serial  uint64
	groups  map[string][]*group // by name
	members map[string]*member  // by id, also those that have only been given their id
	budget  budget
	static  map[instance]*member
	unsaved map[string]*command.KafkaMember // by id; nil for one that is gone
	changed chan struct{}
}

// New makes a coordinator without groups.
func New() *Coordinator {
	return &Coordinator{
		groups: map[string][]*group{}, members: map[string]*member{}, budget: budget{users: map[uint32]usage{}},
		static: map[instance]*member{}, unsaved: map[string]*command.KafkaMember{}, changed: make(chan struct{}, 1),
	}
}

// Close forgets all groups. Calls that wait, and later ones, fail with kerr.NotCoordinator.
func (c *Coordinator) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.members {
		m.expiry.stop()
		m.refuse(kerr.NotCoordinator)
		if m.group != nil {
			m.group.timeout.stop()
		}
	}
	c.closed, c.groups, c.members = true, nil, nil
}

// Join adds a member or renews its subscription, and blocks until the group has its next generation.
func (c *Coordinator) Join(ctx context.Context, j Join) (Joined, error) {
	if err := j.Check(); err != nil {
		return Joined{}, err
	}
	j.Rebalance = min(j.Rebalance, dc.MaxKafkaRebalanceTimeout)
	answer := make(waiter[Joined], 1)
	c.mu.Lock()
	id, err := c.joinLocked(j, answer)
	c.mu.Unlock()
	if err != nil {
		return Joined{Member: id}, err
	}
	return answer.wait(ctx)
}

// Check says whether a join is well-formed and within the limits of one member.
func (j *Join) Check() error {
	switch {
	case j.Session < dc.MinKafkaSessionTimeout || j.Session > dc.MaxKafkaSessionTimeout:
		return kerr.InvalidSessionTimeout
	case j.ProtocolType == "" || len(j.Protocols) == 0:
		return kerr.InconsistentGroupProtocol
	case len(j.Protocols) > dc.MaxKafkaProtocols:
		return exceeded("MaxKafkaProtocols")
	case len(j.Topics) > dc.MaxKafkaMemberTopics:
		return exceeded("MaxKafkaMemberTopics")
	case j.size() > dc.MaxKafkaMemberBytes:
		return exceeded("MaxKafkaMemberBytes")
	}
	return nil
}

func (c *Coordinator) joinLocked(j Join, answer waiter[Joined]) (id string, _ error) {
	m, err := c.memberLocked(j.Caller)
	if j.Member == "" && !c.closed {
		if old := c.static[j.instance()]; old != nil {
			return "", c.replaceLocked(old, j, answer)
		}
		if m, err = c.admitLocked(j); err == nil && j.RequireID && j.Instance == "" {
			return m.Member, kerr.MemberIDRequired
		}
	}
	if err != nil {
		return "", err
	}
	j.Caller = m.Caller
	g, err := c.groupForLocked(m, &j)
	if err == nil {
		err = g.join(m, j, answer)
	}
	if err != nil && m.group == nil {
		c.forgetLocked(m)
	}
	return "", err
}

// admitLocked gives out an id, which lasts for a session timeout.
func (c *Coordinator) admitLocked(j Join) (*member, error) {
	m := &member{Join: Join{Caller: j.Caller, Session: j.Session}}
	m.Member = j.newID()
	if err := c.budget.take(j.UID, usage{members: 1, bytes: m.size()}); err != nil {
		return nil, err
	}
	c.registerLocked(m)
	return m, nil
}

func (j *Join) newID() string { return fmt.Sprintf("%.64s-%s", j.ClientID, rand.Text()) }

func (c *Coordinator) registerLocked(m *member) {
	c.members[m.Member] = m
	if m.Instance != "" {
		c.static[m.instance()] = m
	}
	c.touchLocked(m)
}

// groupForLocked finds the group that a join is for, or returns one that is not registered yet.
func (c *Coordinator) groupForLocked(m *member, j *Join) (*group, error) {
	found := m.group
	for _, g := range c.groups[j.Group] {
		if g == found || !g.hasUser(j.UID) && !slices.ContainsFunc(j.Granted, g.reads) {
			continue
		}
		if found != nil { // two groups would read one topic
			return nil, kerr.InconsistentGroupProtocol
		}
		found = g
	}
	if found == nil {
		found = &group{c: c, name: j.Group, founder: j.UID, membership: mathrand.Uint64() | 1}
	}
	return found, nil
}

func (c *Coordinator) memberLocked(who Caller) (*member, error) {
	m, holder := c.members[who.Member], c.static[who.instance()]
	switch {
	case c.closed:
		return nil, kerr.NotCoordinator
	case holder != nil && holder != m:
		return nil, kerr.FencedInstanceID
	case m == nil || m.Group != who.Group:
		return nil, kerr.UnknownMemberID
	case m.UID != who.UID:
		return nil, kerr.GroupAuthorizationFailed
	}
	return m, nil
}

// currentLocked finds a member of its group's present generation, and renews its session.
func (c *Coordinator) currentLocked(who Caller, generation int32) (*member, error) {
	m, err := c.memberLocked(who)
	switch {
	case err != nil:
		return nil, err
	case m.group == nil:
		return nil, kerr.UnknownMemberID
	case m.group.generation != generation:
		return nil, kerr.IllegalGeneration
	}
	c.touchLocked(m)
	return m, nil
}

// touchLocked starts a member's session timeout again. A member that waits for an answer cannot send heartbeats, so
// its timeout starts with the answer.
func (c *Coordinator) touchLocked(m *member) { c.expireLocked(m, m.Session) }

func (c *Coordinator) expireLocked(m *member, after time.Duration) {
	m.expiry.set(&c.mu, after, func() {
		if m.joining == nil && m.syncing == nil {
			c.removeLocked(m)
		}
	})
}

func (c *Coordinator) removeLocked(m *member) {
	c.forgetLocked(m)
	if m.group != nil {
		m.group.rebalance()
	}
}

// forgetLocked removes a member, and leaves it to the caller to rebalance its group.
func (c *Coordinator) forgetLocked(m *member) {
	m.expiry.stop()
	m.refuse(kerr.UnknownMemberID)
	delete(c.members, m.Member)
	delete(c.static, m.instance())
	c.unsaveLocked(m)
	c.budget.add(m.UID, usage{members: -1, bytes: -m.size() - len(m.assignment)})
	if g := m.group; g != nil {
		g.members = slices.DeleteFunc(g.members, func(other *member) bool { return other == m })
	}
}

// Sync blocks until the leader has called it with the assignments, by member id, which the coordinator keeps.
func (c *Coordinator) Sync(
	ctx context.Context, who Caller, generation int32, assignments map[string][]byte,
) (Synced, error) {
	answer := make(waiter[Synced], 1)
	c.mu.Lock()
	m, err := c.currentLocked(who, generation)
	if err == nil {
		err = m.group.sync(m, assignments, answer)
	}
	c.mu.Unlock()
	if err != nil {
		return Synced{}, err
	}
	return answer.wait(ctx)
}

// Heartbeat renews a session. kerr.RebalanceInProgress tells the member to join again.
func (c *Coordinator) Heartbeat(who Caller, generation int32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, err := c.currentLocked(who, generation)
	if err == nil && m.group.state == preparing {
		return kerr.RebalanceInProgress
	}
	return err
}

// Leave removes a member. A static one may be named by its instance alone.
func (c *Coordinator) Leave(who Caller) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.static[who.instance()]; m != nil && who.Member == "" {
		who.Member = m.Member
	}
	m, err := c.memberLocked(who)
	if err == nil {
		c.removeLocked(m)
	}
	return err
}

// Commit decides whether the caller may commit offsets of a topic now, and returns the commit's serial number. A caller
// without an id and with a negative generation may do so while the group has no members.
func (c *Coordinator) Commit(who Caller, generation int32, topic string) (serial uint64, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var own *group
	if who.Member != "" || generation >= 0 || c.closed {
		m, err := c.currentLocked(who, generation)
		if err != nil {
			return 0, err
		}
		if own = m.group; own.state == completing {
			return 0, kerr.RebalanceInProgress
		}
	}
	for _, g := range c.groups[who.Group] {
		if g != own && (g.hasUser(who.UID) || g.reads(topic)) {
			return 0, kerr.UnknownMemberID
		}
	}
	c.serial++
	return c.serial, nil
}

// Reads tells whether a group of this name has a member that subscribes to a topic.
func (c *Coordinator) Reads(name, topic string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.readsLocked(name, topic)
}

func (c *Coordinator) readsLocked(name, topic string) bool {
	return slices.ContainsFunc(c.groups[name], func(g *group) bool { return g.reads(topic) })
}

// DeleteOffsets is [Coordinator.Commit] for the removal of offsets, which needs only that no member reads the topic.
func (c *Coordinator) DeleteOffsets(name, topic string) (serial uint64, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return 0, kerr.NotCoordinator
	case c.readsLocked(name, topic):
		return 0, kerr.GroupSubscribedToTopic
	}
	c.serial++
	return c.serial, nil
}

// Names lists the names that groups have.
func (c *Coordinator) Names() (names []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.groups {
		names = append(names, name)
	}
	return names
}

// Describe returns the groups of a name for a user, the user's own first. The caller may have to hide the others.
func (c *Coordinator) Describe(name string, uid uint32) (all []Description) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, g := range c.groups[name] {
		if d := g.describe(uid); d.Own {
			all = slices.Insert(all, 0, d)
		} else {
			all = append(all, d)
		}
	}
	return all
}
