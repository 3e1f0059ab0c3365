package group

import (
	"bytes"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
)

// A state has the name that Kafka gives it.
type state string

const (
	preparing  state = "PreparingRebalance"
	completing state = "CompletingRebalance"
	stable     state = "Stable"
)

// The methods of a group need the coordinator's mutex.
type group struct {
	c          *Coordinator
	name       string
	founder    uint32 // the user whose limit it counts towards
	membership uint64 // random, and not 0

	state      state
	generation int32
	serial     uint64
	protocol   string
	members    []*member // oldest first, which is the leader
	timeout    timer     // of preparing or completing
}

type member struct {
	Join
	group      *group // nil while it has only been given its id
	assignment []byte
	expiry     timer
	saved      bool // under its present id
	joining    waiter[Joined]
	syncing    waiter[Synced]
}

// refuse answers the calls that the member waits in.
func (m *member) refuse(err error) {
	m.joining.answer(Joined{}, err)
	m.syncing.answer(Synced{}, err)
}

func (j *Join) metadata(protocol string) (_ []byte, offered bool) {
	for _, p := range j.Protocols {
		if p.Name == protocol {
			return p.Metadata, true
		}
	}
	return nil, false
}

func (g *group) hasUser(uid uint32) bool {
	return slices.ContainsFunc(g.members, func(m *member) bool { return m.UID == uid })
}

func (g *group) reads(topic string) bool {
	return slices.ContainsFunc(g.members, func(m *member) bool {
		_, found := slices.BinarySearch(m.Granted, topic)
		return found
	})
}

// allOffer tells whether all members offer a protocol, apart from one.
func (g *group) allOffer(protocol string, except *member) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool {
		_, offered := m.metadata(protocol)
		return m != except && !offered
	})
}

func (g *group) join(m *member, j Join, answer waiter[Joined]) error {
	if err := g.accepts(m, &j); err != nil {
		return err
	}
	founds := len(g.members) == 0
	more := usage{bytes: j.size() - m.size()}
	if founds {
		more.groups = 1
	}
	if err := g.c.budget.take(m.UID, more); err != nil {
		return err
	}
	if founds {
		g.c.groups[g.name] = append(g.c.groups[g.name], g)
	}
	same := func(a, b Protocol) bool { return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata) }
	unchanged := slices.EqualFunc(m.Protocols, j.Protocols, same) && slices.Equal(m.Granted, j.Granted)
	if m.group == nil {
		m.group, g.members = g, append(g.members, m)
	}
	m.refuse(kerr.RebalanceInProgress) // an earlier call that the client has given up
	m.Join, m.joining = j, answer
	// A leader joins a stable group again to assign new partitions. Other members have only lost an answer.
	if unchanged && (g.state == completing || g.state == stable && m != g.members[0]) {
		g.answerJoin(m)
	} else {
		g.rebalance()
	}
	return nil
}

func (g *group) accepts(m *member, j *Join) error {
	for _, other := range g.members {
		intrudes := other.UID != j.UID && !slices.Equal(other.Topics, j.Topics)
		if other != m && (other.ProtocolType != j.ProtocolType || intrudes) {
			return kerr.InconsistentGroupProtocol
		}
	}
	switch {
	case !slices.ContainsFunc(j.Protocols, func(p Protocol) bool { return g.allOffer(p.Name, m) }):
		return kerr.InconsistentGroupProtocol
	case m.group == nil && len(g.members) >= dc.MaxKafkaGroupMembers:
		return exceeded("MaxKafkaGroupMembers")
	}
	return nil
}

// rebalance follows each change of the members. It begins the next generation as soon as all have joined.
func (g *group) rebalance() {
	if len(g.members) == 0 {
		g.end()
		return
	}
	if g.state != preparing {
		g.state = preparing
		for _, m := range g.members {
			if m.syncing != nil {
				m.syncing.answer(Synced{}, kerr.RebalanceInProgress)
				g.c.touchLocked(m)
			}
		}
		g.removeLate(func(m *member) bool { return m.joining == nil })
	}
	if slices.ContainsFunc(g.members, func(m *member) bool { return m.joining == nil }) {
		return
	}
	g.c.serial++
	g.state, g.generation, g.serial, g.protocol = completing, g.generation+1, g.c.serial, g.vote()
	for _, m := range g.members {
		g.c.budget.add(m.UID, usage{bytes: -len(m.assignment)})
		m.assignment = nil
	}
	for _, m := range g.members {
		g.answerJoin(m)
	}
	g.removeLate(func(m *member) bool { return m.syncing == nil })
}

func (g *group) end() {
	g.timeout.stop()
	g.c.budget.add(g.founder, usage{groups: -1})
	g.c.groups[g.name] = slices.DeleteFunc(g.c.groups[g.name], func(other *group) bool { return other == g })
	if len(g.c.groups[g.name]) == 0 {
		delete(g.c.groups, g.name)
	}
}

// removeLate removes the members that are late after the longest of the rebalance timeouts.
func (g *group) removeLate(late func(*member) bool) {
	var longest time.Duration
	for _, m := range g.members {
		longest = max(longest, m.Rebalance)
	}
	g.timeout.set(&g.c.mu, longest, func() {
		for _, m := range slices.Clone(g.members) {
			if late(m) {
				g.c.forgetLocked(m)
			}
		}
		g.rebalance()
	})
}

// vote chooses, among the protocols that all members offer, the one that most prefer. The leader breaks a tie.
func (g *group) vote() (chosen string) {
	votes := map[string]int{}
	for _, p := range g.members[0].Protocols {
		if g.allOffer(p.Name, nil) {
			votes[p.Name] = 0
		}
	}
	for _, m := range g.members {
		for _, p := range m.Protocols {
			if _, common := votes[p.Name]; common {
				votes[p.Name]++
				break
			}
		}
	}
	most := 0
	for _, p := range g.members[0].Protocols {
		if votes[p.Name] > most {
			chosen, most = p.Name, votes[p.Name]
		}
	}
	return chosen
}

func (g *group) answerJoin(m *member) {
	joined := Joined{Member: m.Member, Leader: g.members[0].Member, Protocol: g.protocol, Generation: g.generation}
	if m == g.members[0] {
		joined.Members = g.describe(m.UID).Members
	}
	m.joining.answer(joined, nil)
	g.c.touchLocked(m)
}

func (g *group) sync(m *member, assignments map[string][]byte, answer waiter[Synced]) error {
	if g.state == preparing {
		return kerr.RebalanceInProgress
	}
	if g.state == completing && m == g.members[0] {
		if err := g.assign(assignments); err != nil {
			g.c.removeLocked(m)
			return err
		}
		g.state = stable
		g.save(g.members...)
		g.timeout.stop()
	}
	m.syncing.answer(Synced{}, kerr.RebalanceInProgress) // an earlier call that the client has given up
	m.syncing = answer
	if g.state != stable {
		return nil
	}
	for _, m := range g.members {
		if m.syncing != nil {
			synced := Synced{Assignment: m.assignment, Serial: g.serial, Membership: g.membership, Granted: m.Granted}
			m.syncing.answer(synced, nil)
			g.c.touchLocked(m)
		}
	}
	return nil
}

func (g *group) assign(assignments map[string][]byte) error {
	for _, m := range g.members {
		assignment := assignments[m.Member]
		if len(assignment) > dc.MaxKafkaMemberBytes {
			return exceeded("MaxKafkaMemberBytes")
		}
		if err := g.c.budget.take(m.UID, usage{bytes: len(assignment)}); err != nil {
			return err
		}
		m.assignment = assignment
	}
	return nil
}

func (g *group) describe(uid uint32) Description {
	d := Description{
		Name: g.name, State: string(g.state), ProtocolType: g.members[0].ProtocolType, Protocol: g.protocol,
		Own: g.hasUser(uid),
	}
	granted := map[string]bool{}
	for _, m := range g.members {
		metadata, _ := m.metadata(g.protocol)
		d.Members = append(d.Members, Member{m.Member, m.ClientID, m.Host, metadata, m.assignment, m.Instance})
		for _, topic := range m.Granted {
			if !granted[topic] {
				granted[topic], d.Granted = true, append(d.Granted, topic)
			}
		}
	}
	return d
}
