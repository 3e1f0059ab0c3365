package group

import (
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc/chans"
	"missingos/storage/command"
)

// Each member is stored by itself, because a group can be larger than a command. It carries its group's generation and
// size, so the next coordinator sees whether it has all of one generation. If not, the group rebalances.

// Changed has a value when [Coordinator.TakeUnsaved] may have something.
func (c *Coordinator) Changed() <-chan struct{} { return c.changed }

// TakeUnsaved returns the members that have changed since the last call, by id. Those that are gone are nil. The
// caller must have stored them before it passes on a result of [Coordinator.Sync].
func (c *Coordinator) TakeUnsaved() map[string]*command.KafkaMember {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := c.unsaved
	c.unsaved = map[string]*command.KafkaMember{}
	return taken
}

func (g *group) save(members ...*member) {
	for _, m := range members {
		s := &command.KafkaMember{
			Id: []byte(m.Member), Instance: []byte(m.Instance), Uid: m.UID, ClientId: []byte(m.ClientID), Host: m.Host,
			SessionMs: m.Session.Milliseconds(), RebalanceMs: m.Rebalance.Milliseconds(),
			ProtocolType: []byte(m.ProtocolType), Granted: m.Granted, Assignment: m.assignment,
			Rank: uint32(slices.Index(g.members, m)), Members: uint32(len(g.members)), Founder: g.founder,
			Group: g.name, Membership: g.membership, Generation: g.generation, Protocol: []byte(g.protocol),
		}
		for _, p := range m.Protocols {
			s.Protocols = append(s.Protocols, &command.KafkaProtocol{Name: []byte(p.Name), Metadata: p.Metadata})
		}
		for _, topic := range m.Topics {
			s.Topics = append(s.Topics, []byte(topic))
		}
		m.saved, g.c.unsaved[m.Member] = true, s
	}
	chans.Wake(g.c.changed)
}

func (c *Coordinator) unsaveLocked(m *member) {
	if m.saved {
		m.saved, c.unsaved[m.Member] = false, nil
		chans.Wake(c.changed)
	}
}

// findTimeout is the least time that members get to find a new coordinator. They pause between their attempts.
const findTimeout = 30 * time.Second

// Restore makes a coordinator that continues with stored members. Each gets its whole session timeout.
func Restore(saved []*command.KafkaMember) *Coordinator {
	c, groups := New(), map[uint64][]*command.KafkaMember{}
	for _, s := range saved {
		groups[s.Membership] = append(groups[s.Membership], s)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, members := range groups {
		c.restoreLocked(members)
	}
	return c
}

func (c *Coordinator) restoreLocked(saved []*command.KafkaMember) {
	slices.SortFunc(saved, func(a, b *command.KafkaMember) int {
		return cmp.Or(cmp.Compare(b.Generation, a.Generation), cmp.Compare(a.Rank, b.Rank))
	})
	newest, oldest := saved[0], saved[len(saved)-1]
	c.serial++
	g := &group{
		c: c, name: newest.Group, founder: newest.Founder, membership: newest.Membership,
		state: stable, generation: newest.Generation, serial: c.serial, protocol: string(newest.Protocol),
	}
	c.groups[g.name] = append(c.groups[g.name], g)
	c.budget.add(g.founder, usage{groups: 1})
	for _, s := range saved {
		m := &member{Join: joinOf(s), group: g, assignment: s.Assignment, saved: true}
		g.members = append(g.members, m)
		c.budget.add(m.UID, usage{members: 1, bytes: m.size() + len(m.assignment)})
		c.registerLocked(m)
		c.expireLocked(m, max(m.Session, findTimeout))
	}
	if len(saved) != int(newest.Members) || oldest.Generation != newest.Generation {
		g.rebalance()
	}
}

func joinOf(s *command.KafkaMember) Join {
	j := Join{
		Caller:   Caller{Group: s.Group, Member: string(s.Id), UID: s.Uid, Instance: string(s.Instance)},
		ClientID: string(s.ClientId), Host: s.Host, ProtocolType: string(s.ProtocolType), Granted: s.Granted,
		Session:   time.Duration(s.SessionMs) * time.Millisecond,
		Rebalance: time.Duration(s.RebalanceMs) * time.Millisecond,
	}
	for _, p := range s.Protocols {
		j.Protocols = append(j.Protocols, Protocol{Name: string(p.Name), Metadata: p.Metadata})
	}
	for _, topic := range s.Topics {
		j.Topics = append(j.Topics, string(topic))
	}
	return j
}
