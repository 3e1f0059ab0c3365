package topic

import (
	"bytes"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// Recover edits the state of group self, which may have lost its latest entries, so that it agrees with the other
// topic groups in all. Later leases of messages have numbers above floor.
func Recover(tx storage.Tx, self dc.GroupID, all []storage.GroupState, floor uint64) {
	s := &step{Tx: tx, group: uint64(self), parcel: true}
	for _, other := range all {
		if other.Group != self {
			s.alignOutboxes(other)
			s.copySettings(other)
		}
	}
	groups := map[string]*command.TopicGroup{}
	scanGroups(tx, under(key(rowGroup)), func(topic uint64, name string, g *command.TopicGroup) bool {
		groups[string(groupKey(topic, name))] = g
		return true
	})
	for _, k := range slices.Sorted(maps.Keys(groups)) {
		g := groups[k]
		g.Progress.LastLease = max(g.Progress.LastLease, floor)
		g.Progress.LastLapsed = g.Progress.LastLease
		tx.Set([]byte(k), codec.Encode(g))
	}
}

// alignOutboxes skips the numbers that this group has forgotten. The other group would take new outbox entries for
// repeated ones, and this group would wait for ever for entries that the other has deleted.
func (s *step) alignOutboxes(other storage.GroupState) {
	peer := uint64(other.Group)
	if received := inbox(other, s.group); received > loadOutbox(s, peer).next {
		s.delivered(&command.TopicTicket{Group: peer, Number: received})
		(&outbox{first: received, next: received}).fields().store(s, key(rowOutbox, peer))
	}
	if first := loadOutbox(other, s.group).first; first > inbox(s, peer) {
		fields{&first}.store(s, key(rowInbox, peer))
	}
}

// copySettings takes the settings and consumer groups of shared topics from a group that knows them better.
func (s *step) copySettings(other storage.GroupState) {
	for topic, theirs := range Topics(other) {
		own, err := Stored(s, topic)
		if err != nil || !slices.Contains(theirs.GetGroups(), s.group) {
			continue
		}
		home := theirs.Groups[0] == uint64(other.Group)
		if theirs.Version < own.Settings.Version || theirs.Version == own.Settings.Version && !home {
			continue
		}
		set := &command.TopicSet{Settings: theirs}
		for name, g := range Groups(other, topic, "") {
			set.ConsumerGroups = append(set.ConsumerGroups,
				&command.TopicPutGroup{Name: name, Create: true, Settings: g.Settings})
		}
		s.topic = topic
		_ = s.set(set) // it fails only for a dropped topic
	}
}

// Topics gives the settings of the topics that a group has anything of; nil for the default settings.
func Topics(rd storage.Reader) map[uint64]*command.TopicSettings {
	all := map[uint64]*command.TopicSettings{}
	span := under(key(rowPartition))
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		topic, _ := splitKey(k)
		all[topic] = nil
	}
	for k, v := range rd.Scan(under(key(rowTopic))) {
		st := &command.TopicState{}
		codec.Decode(bytes.Clone(v), st)
		topic, _ := splitKey(k)
		all[topic] = st.Settings
	}
	for topic := range all {
		if hasTombstone(rd, topic) {
			delete(all, topic)
		}
	}
	return all
}
