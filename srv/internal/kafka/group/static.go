package group

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
)

// An instance identifies a static member (KIP-345). Each user has its own, so that none can replace another's member.
type instance struct {
	group, name string
	uid         uint32
}

func (who Caller) instance() instance { return instance{who.Group, who.Instance, who.UID} }

// replaceLocked gives a static member's place to its new process, under a new id that shuts the old process out. A
// stable group does not rebalance, unless the subscription has changed.
func (c *Coordinator) replaceLocked(m *member, j Join, answer waiter[Joined]) error {
	g, err := c.groupForLocked(m, &j)
	if err == nil {
		err = g.accepts(m, &j)
	}
	if err == nil {
		err = c.budget.take(m.UID, usage{bytes: j.size() - m.size()})
	}
	if err != nil {
		return err
	}
	_, offered := j.metadata(g.protocol)
	unchanged := offered && m.ProtocolType == j.ProtocolType &&
		slices.Equal(m.Topics, j.Topics) && slices.Equal(m.Granted, j.Granted)
	leader := g.members[0].Member // by its old id, so that a new process does not begin to assign partitions

	m.refuse(kerr.FencedInstanceID)
	delete(c.members, m.Member)
	c.unsaveLocked(m)
	j.Member = j.newID()
	m.Join, m.joining = j, answer
	c.registerLocked(m)
	if !unchanged || g.state != stable {
		g.rebalance()
		return nil
	}
	c.serial++ // commits of the old process may still be on their way
	g.serial = c.serial
	g.save(m)
	m.joining.answer(Joined{Member: m.Member, Leader: leader, Protocol: g.protocol, Generation: g.generation}, nil)
	return nil
}
