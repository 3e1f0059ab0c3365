package topic

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/srv/shortlease"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// propose replicates the topic and operation of c. If c is a publish, its quotas name the topics that have one.
func (t *term) propose(ctx context.Context, id dc.RequestID, c *command.TopicCommand) (*command.TopicResult, error) {
	proposed := &command.TopicCommand{Version: topic.Version, Group: uint64(t.replica.Group()), Topic: c.Topic, Op: c.Op}
	proposed.Sequence, proposed.IndexTimestamps = c.Sequence, t.cfg.Formats.Check(dc.Format013) == nil
	proposed.PackTombstones = t.cfg.Formats.Check(dc.Format016) == nil
	done, err := t.stage(ctx, proposed)
	if err != nil {
		return nil, err
	}
	defer done()
	f := &gate.Command{ID: id, KeepsDirs: func() bool { return t.keepsLeased(c) }}
	f.Dirs, f.Values = footprintOf(c)
	f.Measure = func(ctx context.Context) (err error) {
		proposed.Quotas, err = t.sharedQuotas(ctx, c)
		return err
	}
	f.Encode = func(context.Context) ([]byte, func(), error) {
		body, err := proto.Marshal(proposed)
		if err != nil {
			err = dc.Errorf(dc.Invalid, "", "", "encode: %w", err)
		}
		return body, nil, err
	}
	answer, err := t.gate.Propose(ctx, f)
	if err != nil {
		return nil, err
	}
	result := &command.TopicResult{}
	return result, dc.Wrap(proto.Unmarshal(answer, result), "decode answer", "")
}

// decide replicates a command of the leader's own. It has no request id: it is proposed once, and says in itself to
// which state it applies.
func (t *term) decide(ctx context.Context, c *command.TopicCommand) (*command.TopicResult, error) {
	ctx, cancel := context.WithTimeout(replica.Freeing(ctx), proposeTimeout)
	defer cancel()
	return t.propose(ctx, dc.RequestID{}, c)
}

// barrier is the gate's. No topic has the id 0, so the machine refuses the command.
func (t *term) barrier(ctx context.Context) error {
	_, err := t.decide(ctx, &command.TopicCommand{Op: &command.TopicCommand_Seek{Seek: &command.TopicSeek{}}})
	if errors.Is(err, dc.NotFound) {
		return nil
	}
	return err
}

// footprintOf is the one place that knows what each command touches: the directories that it may change or remove, and
// the topics that it may append to, add partitions to, or drop.
func footprintOf(c *command.TopicCommand) (dirs, ends []shortlease.Key) {
	whole := []shortlease.Key{{Table: c.Topic}} // all topics, if the command names none
	switch op := c.Op.(type) {
	case *command.TopicCommand_Publish:
		return nil, topicsOf(op.Publish.GetParts())
	case *command.TopicCommand_Deal:
		return nil, topicsOf(op.Deal.GetDeadLetters())
	case *command.TopicCommand_Set, *command.TopicCommand_Drop:
		return whole, whole
	case *command.TopicCommand_DropGroup:
		return []shortlease.Key{{Table: c.Topic, Name: op.DropGroup}}, nil
	case *command.TopicCommand_ExpireGroup:
		return []shortlease.Key{{Table: c.Topic, Name: op.ExpireGroup}}, nil
	case *command.TopicCommand_PutGroup:
		if !op.PutGroup.Create {
			dirs = []shortlease.Key{{Table: c.Topic, Name: op.PutGroup.Name}}
		}
		return dirs, nil
	case *command.TopicCommand_Seek, *command.TopicCommand_Delivered, *command.TopicCommand_Sweep,
		*command.TopicCommand_Commit, *command.TopicCommand_Coordinate, *command.TopicCommand_SaveMembers,
		*command.TopicCommand_Stage:
		return nil, nil
	}
	return nil, whole
}

func topicsOf(parts []*command.TopicPart) (keys []shortlease.Key) {
	for _, p := range parts {
		if key := (shortlease.Key{Table: p.GetTopic()}); len(keys) == 0 || keys[len(keys)-1] != key {
			keys = append(keys, key)
		}
	}
	return keys
}
