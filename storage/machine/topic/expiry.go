package topic

import (
	"time"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// The topic's home decides that a consumer group has expired, but sees only the commits of its own partitions. So every
// Raft group refuses a commit unless the consumer group is certain to last for dc.KafkaGroupRetention. The client then
// renews it with a seek, which passes through the home.

// NothingCommitted is the time of expiry of a group without offsets, which has always passed.
const NothingCommitted = 1

const (
	groupRetentionMs = uint64(dc.KafkaGroupRetention / time.Millisecond)
	renewalMs        = uint64(24 * time.Hour / time.Millisecond) // a group in use is renewed this often
)

// NeedsRenewal tells whether a group has offsets that could expire within dc.KafkaGroupRetention.
func NeedsRenewal(expiresMs, nowMs uint64) bool {
	return expiresMs > NothingCommitted && expiresMs < nowMs+groupRetentionMs
}

// checkExpiry returns dc.Range if the group must be renewed before a commit.
func (s *step) checkExpiry(g *command.TopicGroup, c *command.TopicCommit) error {
	if at := g.Settings.GetExpiresMs(); NeedsRenewal(at, s.now()) || at == NothingCommitted && len(c.Offsets) > 0 {
		return dc.Errorf(dc.Range, "", "", "the consumer group must be renewed first")
	}
	return nil
}

func (s *step) renew(g *command.TopicGroup) {
	if g.Settings.GetExpiresMs() != 0 {
		g.Settings.ExpiresMs = new(s.now() + groupRetentionMs + renewalMs)
	}
}

func (s *step) expireGroup(name string) error {
	g, err := kafkaGroup(s, s.topic, name)
	if err != nil {
		return err
	}
	if at := g.Settings.GetExpiresMs(); at == 0 || at > s.now() {
		return dc.Errorf(dc.Busy, "", "", "the consumer group has not expired")
	}
	drop := &command.TopicCommand{Topic: s.topic, Op: &command.TopicCommand_DropGroup{DropGroup: name}}
	return s.everywhere(drop, func(st *command.TopicState) error { return s.dropGroup(st, name) })
}
