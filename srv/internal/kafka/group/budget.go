package group

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"missingos/srv/dc"
)

type usage struct{ groups, members, bytes int }

func (u usage) plus(v usage) usage {
	return usage{u.groups + v.groups, u.members + v.members, u.bytes + v.bytes}
}

// A budget counts what all users have, and what each has.
type budget struct {
	all   usage
	users map[uint32]usage
}

// take adds to a user's usage, unless that exceeds a limit.
func (b *budget) take(uid uint32, more usage) error {
	switch all, user := b.all.plus(more), b.users[uid].plus(more); {
	case user.groups > dc.MaxKafkaUserGroups:
		return exceeded("MaxKafkaUserGroups")
	case user.members > dc.MaxKafkaUserMembers:
		return exceeded("MaxKafkaUserMembers")
	case user.bytes > dc.MaxKafkaUserMemory:
		return exceeded("MaxKafkaUserMemory")
	case all.groups > dc.MaxKafkaGroups:
		return exceeded("MaxKafkaGroups")
	case all.members > dc.MaxKafkaMembers:
		return exceeded("MaxKafkaMembers")
	case all.bytes > dc.MaxKafkaMemberMemory:
		return exceeded("MaxKafkaMemberMemory")
	}
	b.add(uid, more)
	return nil
}

func (b *budget) add(uid uint32, more usage) {
	b.all, b.users[uid] = b.all.plus(more), b.users[uid].plus(more)
	if b.users[uid] == (usage{}) {
		delete(b.users, uid)
	}
}

func exceeded(limit string) error {
	return fmt.Errorf("the limit %s is reached: %w", limit, kerr.GroupMaxSizeReached)
}

// stringBytes is the size of a string's header.
const stringBytes = 16

// size is about the memory that a join's contents take.
func (j *Join) size() int {
	n := len(j.Group) + len(j.Instance) + len(j.ClientID) + len(j.Host) + len(j.ProtocolType)
	for _, p := range j.Protocols {
		n += len(p.Name) + len(p.Metadata)
	}
	for _, topic := range j.Topics {
		n += len(topic) + 2*stringBytes
	}
	return n
}
