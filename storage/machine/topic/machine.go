package topic

import (
	"fmt"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/machine/topic/legacy"
)

// Version is the version of the commands that are proposed. Those of version 1 are still applied.
const Version = 2

// Events that the machine emits.
type (
	// Appended tells that a partition has grown.
	Appended struct {
		Topic     uint64
		Partition uint32
		Tended    bool // see [Tended]
	}
	// Changed tells that a topic's settings or consumer groups have changed, or that it is gone.
	Changed struct{ Topic uint64 }
	// Scheduled tells of a new timer.
	Scheduled struct{ DueMs uint64 }
	// Littered tells that there is garbage.
	Littered struct{}
	// Posted tells of a parcel for another group.
	Posted struct{ To dc.GroupID }
	// Received tells that parcels of another group were applied.
	Received struct{ From dc.GroupID }
)

// Machine is the state machine. It has no state of its own.
type Machine struct{}

var _ storage.Machine = Machine{}

// New makes one.
func New() storage.Machine { return Machine{} }

// Apply executes one encoded command.TopicCommand; the result is an encoded command.TopicResult.
func (Machine) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	c, err := command.ViewTopicCommand(body)
	if err != nil {
		panic("topic: a command does not decode: " + err.Error())
	}
	switch c.Version {
	case legacy.Version:
		return legacy.Apply(tx, body)
	case Version:
		s := &step{Tx: tx, group: c.Group, topic: c.Topic}
		s.indexTimestamps, s.packTombstones = c.IndexTimestamps, c.PackTombstones
		return s.run(c)
	}
	panic(fmt.Sprintf("topic: command version %d, this program knows %d", c.Version, Version))
}

// A step is one command being applied.
type step struct {
	storage.Tx
	group  uint64
	topic  uint64
	parcel bool // another group has decided it: it is neither checked again nor passed on
	result command.TopicResult

	indexTimestamps bool // see timestamps.go
	packTombstones  bool // see tombstones.go
}

func (s *step) now() uint64 { return uint64(s.Clock()) }

func (s *step) run(c *command.TopicCommand) (result []byte, err error) {
	switch op := c.Op.(type) {
	case *command.TopicCommand_Publish:
		if c.Sequence != nil {
			err = s.publishInSequence(op.Publish, c.Sequence, c.Quotas)
		} else {
			err = s.publish(op.Publish, c.Quotas)
		}
	case *command.TopicCommand_Set:
		err = s.set(op.Set)
	case *command.TopicCommand_Drop:
		err = s.drop(s.topic, op.Drop.OnlyIfEmpty)
	case *command.TopicCommand_Safeguards:
		err = s.setSafeguards(op.Safeguards)
	case *command.TopicCommand_EndTrash:
		err = s.endTrash(op.EndTrash)
	case *command.TopicCommand_PutGroup:
		err = s.everywhere(c, func(st *command.TopicState) error { return s.putGroup(st, op.PutGroup) })
	case *command.TopicCommand_DropGroup:
		err = s.everywhere(c, func(st *command.TopicState) error { return s.dropGroup(st, op.DropGroup) })
	case *command.TopicCommand_Seek:
		err = s.everywhere(c, func(st *command.TopicState) error { return s.seek(st, op.Seek) })
	case *command.TopicCommand_Commit:
		err = s.commit(op.Commit)
	case *command.TopicCommand_Coordinate:
		s.coordinate()
	case *command.TopicCommand_SaveMembers:
		err = s.saveMembers(op.SaveMembers)
	case *command.TopicCommand_ExpireGroup:
		err = s.expireGroup(op.ExpireGroup)
	case *command.TopicCommand_Deal:
		err = s.deal(op.Deal)
	case *command.TopicCommand_Trim:
		err = s.trim(op.Trim)
	case *command.TopicCommand_Compact:
		err = s.compact(op.Compact)
	case *command.TopicCommand_Deliver:
		err = s.deliver(op.Deliver)
	case *command.TopicCommand_Delivered:
		s.delivered(op.Delivered)
	case *command.TopicCommand_Tick:
		s.tick()
	case *command.TopicCommand_Release:
		s.releaseAhead(op.Release)
	case *command.TopicCommand_Stage:
		s.stage(op.Stage)
	case *command.TopicCommand_Staged:
		return s.runStaged(c, op.Staged)
	case *command.TopicCommand_Sweep:
		s.sweep(op.Sweep)
	case *command.TopicCommand_Upgrade:
		s.upgrade()
	default:
		panic(fmt.Sprintf("topic: unknown command %T", c.Op))
	}
	return codec.Encode(&s.result), err
}
