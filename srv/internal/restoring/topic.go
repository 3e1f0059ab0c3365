package restoring

import (
	"context"
	"errors"
	"fmt"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dc/restorepb"
	"missingos/storage/batch"
	"missingos/storage/command"
)

// shapeTopic sets what must precede the first message.
func (s *Staging) shapeTopic(ctx context.Context, d client.Descriptor, old *command.TopicSettings) error {
	err := s.topics.Set(ctx, d, func(set *client.TopicSettings) error {
		set.Partitions, set.Framing = max(len(old.Groups), 1), message.Framing(old.Framing)
		set.SegmentBytes = old.SegmentBytes
		return nil
	})
	if err != nil {
		return err
	}
	// A topic can hold more than its limit: dead letters, and messages from before that was lowered.
	err = s.topics.Set(ctx, d, func(set *client.TopicSettings) error {
		set.MaxMessageBytes = dc.MaxTopicMessageBytes
		return nil
	})
	if errors.Is(err, dc.Unsupported) && old.MaxMessageBytes == 0 && !old.AppendTime { // before the format of 0.16
		return nil
	}
	return err
}

func (s *Staging) configureTopic(ctx context.Context, d client.Descriptor, old *command.TopicSettings) error {
	return s.topics.Set(ctx, d, func(set *client.TopicSettings) error {
		set.Key, set.Compact, set.Dedupe = old.GetKey(), millis(old.GetCompactMs()), millis(old.GetDedupeMs())
		set.Retention, set.RetentionBytes = millis(old.GetRetentionMs()), old.GetRetentionBytes()
		set.Temporary, set.HoldUnterminated = millis(old.GetTemporaryMs()), old.GetHoldUnterminated()
		set.Kafka = client.KafkaSettingsOf(old)
		set.MaxMessageBytes, set.AppendTime = old.GetMaxMessageBytes(), old.GetAppendTime()
		return nil
	})
}

// AddMessages implements restorepb.StagingServer.
func (s *Staging) AddMessages(ctx context.Context, req *restorepb.AddMessagesRequest) (*restorepb.Empty, error) {
	d, err := s.staged(ctx, req.Staged)
	if err != nil {
		return nil, err
	}
	handling := &client.Handling{ToPartition: &req.Partition}
	if req.DueMs != 0 {
		handling.Due = time.UnixMilli(req.DueMs)
	}
	messages := make([]client.Outgoing, len(req.Messages))
	for i, encoded := range req.Messages {
		if messages[i].Message, err = batch.ReadMessage(encoded); err != nil {
			return nil, err
		}
		messages[i].Handling = handling
	}
	return &restorepb.Empty{}, s.topics.Publish(ctx, d, messages)
}

// AddGroup implements restorepb.StagingServer.
func (s *Staging) AddGroup(ctx context.Context, req *restorepb.AddGroupRequest) (*restorepb.Notes, error) {
	d, err := s.staged(ctx, req.Staged)
	if err == nil {
		err = s.topics.CreateGroup(ctx, d, req.Name)
	}
	if err == nil {
		err = s.position(ctx, d, req)
	}
	notes, old := &restorepb.Notes{}, req.Settings
	if err != nil || old == nil {
		return notes, err
	}
	set := client.GroupSettings{
		MaxDeliveries: old.MaxDeliveries, Prefetch: old.Prefetch, DeadLetter: old.DeadLetter,
		UID: old.Uid, GID: old.Gid, Mode: old.Mode,
	}
	if old.VisibilityMs != nil {
		set.Visibility = new(millis(*old.VisibilityMs))
	}
	d.Name = req.Staged.Name // which dead letters carry
	err = s.topics.SetGroup(ctx, d, req.Name, set)
	if old.GetDeadLetter() != "" && (errors.Is(err, dc.NotFound) || errors.Is(err, dc.Invalid)) {
		notes.Notes = []string{fmt.Sprintf("consumer group %s has lost its setting dead-letter %s: %v",
			req.Name, *old.DeadLetter, err)}
		set.DeadLetter = nil
		err = s.topics.SetGroup(ctx, d, req.Name, set)
	}
	return notes, err
}

func (s *Staging) position(ctx context.Context, d client.Descriptor, req *restorepb.AddGroupRequest) error {
	if len(req.Offsets) == 0 {
		return nil
	}
	if req.Kafka { // any coordinator's stamp is later
		_, err := s.topics.Commit(ctx, d, req.Name, &command.TopicStamp{}, req.Offsets)
		return err
	}
	var cursors []client.TopicCursor
	for _, o := range req.Offsets {
		cursors = append(cursors, client.TopicCursor{Partition: o.Partition, Offset: uint64(o.Offset)})
	}
	return s.topics.Seek(ctx, d, req.Name, cursors)
}
