package kafka

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/storage/command"
)

const (
	// A command has about so many bytes of members, and one member more.
	saveBytes   = 512 * dc.KiB
	saveMembers = 1024

	saveRetry = time.Second
)

// keepSaving stores the changes that no request waits for, such as the end of a session.
func (co *coordinator) keepSaving(ctx context.Context, log *slog.Logger) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-co.Changed():
		}
		for {
			err := co.save(ctx)
			if !errors.Is(err, dc.Unsupported) { // it waits for the upgrade to be finalized
				unattended.Topics.Report(ctx, log, "save the members of Kafka consumer groups", err)
			}
			if err == nil {
				break
			}
			if !retry.Sleep(ctx, saveRetry) {
				return
			}
		}
	}
}

// awaitSaved returns when the next coordinator will know the members as they are now. Until an upgrade is finalized,
// they are only kept for keepSaving.
func (co *coordinator) awaitSaved(ctx context.Context) error {
	if err := co.save(ctx); !errors.Is(err, dc.Unsupported) {
		return err
	}
	return nil
}

func (co *coordinator) save(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	if co.saving.Acquire(ctx, 1) != nil {
		return dc.Unavailable
	}
	defer co.saving.Release(1)
	maps.Copy(co.unsaved, co.TakeUnsaved())
	for len(co.unsaved) > 0 {
		c := co.nextSave()
		err := co.topics.SaveMembers(ctx, c)
		if errors.Is(err, dc.Unsupported) { // nothing is stored that would have to be removed
			maps.DeleteFunc(co.unsaved, func(_ string, m *command.KafkaMember) bool { return m == nil })
		}
		if err != nil {
			return err
		}
		for _, id := range c.Remove {
			delete(co.unsaved, string(id))
		}
		for _, m := range c.Put {
			delete(co.unsaved, string(m.Id))
		}
	}
	return nil
}

// nextSave takes removals first, so that a member is never stored beside the one that it has replaced.
func (co *coordinator) nextSave() *command.TopicSaveMembers {
	c, size := &command.TopicSaveMembers{Epoch: co.epoch}, 0
	for id, m := range co.unsaved {
		if m == nil && len(c.Remove) < saveMembers {
			c.Remove = append(c.Remove, []byte(id))
		}
	}
	for _, m := range co.unsaved {
		if size >= saveBytes || len(c.Remove)+len(c.Put) == saveMembers {
			break
		}
		if m != nil {
			c.Put, size = append(c.Put, m), size+proto.Size(m)
		}
	}
	return c
}
