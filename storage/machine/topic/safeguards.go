package topic

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// The quota and the trash of a topic (docs/design/safeguards.md).

// UsedBytes is what group g counts towards a topic's quota. Keys and headers need not show in the file `log`, so a
// partition counts with its stored size if that is larger.
func UsedBytes(rd storage.Reader, topic uint64, st *command.TopicState, g dc.GroupID) uint64 {
	used := st.DelayedBytes
	for _, n := range Local(st.Settings, g) {
		p := ReadPartition(rd, topic, n)
		used += max(p.Clean.Bytes()+p.Head.Bytes(), p.StoredBytes())
	}
	return used
}

// recordHeadBytes is the most that a log stores beside a batch.
const recordHeadBytes = 32

// partSize is the most that a part adds to [UsedBytes].
func partSize(part *command.TopicPart) uint64 {
	head, _ := batch.ReadHead(part.Batch) // CheckParts refuses a malformed one
	stored := len(part.Batch) + recordHeadBytes
	if splits(part.Batch) {
		stored += (len(part.Batch)/splitBytes + 1) * splitHeadBytes
	}
	return max(head.LogBytes, uint64(stored))
}

// A Growth is what a publish adds to one topic.
type Growth struct {
	Topic, Bytes uint64
	Group        dc.GroupID // of its first part
}

// Growths sums up parts by topic, without the duplicates if those are known.
func Growths(parts []*command.TopicPart, duplicate []bool) (all []Growth) {
	for i, part := range parts {
		if duplicate != nil && duplicate[i] {
			continue
		}
		n := slices.IndexFunc(all, func(g Growth) bool { return g.Topic == part.Topic })
		if n < 0 {
			n, all = len(all), append(all, Growth{Topic: part.Topic, Group: dc.GroupID(part.Group)})
		}
		all[n].Bytes += partSize(part)
	}
	return all
}

// checkQuotas refuses a publish that exceeds the quota of any of its topics. own is the state of the command's topic.
func (s *step) checkQuotas(
	own *command.TopicState, parts []*command.TopicPart, duplicate []bool, shared []*command.TopicQuota,
) error {
	for _, g := range Growths(parts, duplicate) {
		st, which := own, "the topic"
		if g.Topic != s.topic {
			st, _ = State(s, g.Topic) // nil if it was dropped
			which = "another topic that the messages name"
		}
		quota, used := st.GetSettings().GetSafeguards().GetQuotaBytes(), uint64(0)
		if i := slices.IndexFunc(shared, func(q *command.TopicQuota) bool { return q.Topic == g.Topic }); i >= 0 {
			quota, used = shared[i].QuotaBytes, shared[i].ElsewhereBytes
		}
		if quota == 0 || st == nil {
			continue
		}
		if used += UsedBytes(s, g.Topic, st, dc.GroupID(s.group)); used+g.Bytes > quota {
			return dc.Errorf(dc.OverQuota, "", "", "%s has %d bytes, and %d more exceed its quota of %d; "+
				"lower its retention, or raise the quota in .dc/ctl", which, used, g.Bytes, quota)
		}
	}
	return nil
}

func (s *step) countDelayed(topic uint64, bytes int64) {
	if bytes == 0 {
		return
	}
	st, _ := Stored(s, topic) // the caller has just read it
	st.DelayedBytes += uint64(bytes)
	s.Set(key(rowTopic, topic), codec.Encode(st))
}

// state reads a topic for a command. What its home has decided also applies to a topic in the trash.
func (s *step) state(topic uint64) (*command.TopicState, error) {
	if s.parcel {
		return Stored(s, topic)
	}
	return State(s, topic)
}

func (s *step) setSafeguards(c *command.SetSafeguards) error {
	st, err := State(s, s.topic)
	if err != nil {
		return err
	}
	if err := CheckOutboxes(s, s.others(st.Settings)...); err != nil {
		return err
	}
	next, err := st.Settings.Safeguards.With(c)
	if err == nil {
		s.storeSafeguards(st, next)
	}
	return err
}

func (s *step) storeSafeguards(st *command.TopicState, next *command.Safeguards) {
	set := proto.CloneOf(st.Settings)
	set.Version, set.Safeguards = set.Version+1, next
	s.storeSettings(st, &command.TopicSet{Settings: set})
}

// endTrash may be repeated. A repeated restore tells the other groups again, so that its caller can wait for them.
func (s *step) endTrash(c *command.EndTrash) error {
	st, err := Stored(s, s.topic)
	if err != nil {
		return nil // it is deleted already
	}
	switch next, err := st.Settings.Safeguards.Ended(c); {
	case err != nil:
		return err
	case c.Restore:
		s.storeSafeguards(st, next)
	default:
		s.destroy(s.topic, st)
	}
	return nil
}
