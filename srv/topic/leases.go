package topic

import (
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

// leaseDir grants the directory lease that r asks for. It needs the gate, because a leader of 0.11 would not wait.
// A temporary topic gets none, because a timer drops it.
func (t *term) leaseDir(r *dcpb.TopicStatRequest) time.Duration {
	if !r.DirLease || t.cfg.Formats.Check(dc.Format012) != nil {
		return 0
	}
	temporary := false
	err := t.replica.Local(inTopic(r.Topic, func(rd storage.Reader, st *command.TopicState) (err error) {
		if temporary = st.Settings.TemporaryMs > 0; r.Group != "" {
			_, err = topic.Group(rd, r.Topic, r.Group)
		}
		return err
	}))
	if err != nil || temporary {
		return 0
	}
	return t.dirs.Grant(shortlease.Key{Table: r.Topic, Name: r.Group})
}

// keepsLeased tells whether a command leaves the settings as they are that nodes keep under directory leases: those of
// client.Topics.LeasedSettings, and all of a consumer group's.
func (t *term) keepsLeased(c *command.TopicCommand) (keeps bool) {
	err := t.replica.Local(inTopic(c.Topic, func(rd storage.Reader, st *command.TopicState) error {
		if old, set := st.Settings, c.GetSet().GetSettings(); set != nil {
			keeps = set.Framing == old.Framing && set.HoldUnterminated == old.HoldUnterminated &&
				len(set.Groups) == len(old.Groups) && set.TemporaryMs == 0
		} else if put := c.GetPutGroup(); put != nil {
			g, err := topic.Group(rd, c.Topic, put.Name)
			if err != nil {
				return err
			}
			merged := proto.CloneOf(g.Settings)
			proto.Merge(merged, put.Settings)
			merged.TopicName = g.Settings.TopicName // every change carries it, and no node keeps it
			keeps = proto.Equal(merged, g.Settings)
		}
		return nil
	}))
	return keeps && err == nil
}

// leaseEnds grants the short lease that r asks for, on the ends of the partitions that were read since asked.
func (t *term) leaseEnds(r *dcpb.TopicStatRequest, asked time.Time) bool {
	holder := &dcpb.ShortLeaseRequest{Seq: math.MaxUint64} // no request gives it up, not even one of the reader's node
	return r.ShortLease && t.cfg.Formats.Check(dc.Format012) == nil &&
		t.ends.Grant(t.replica.Group(), holder, shortlease.Key{Table: r.Topic}, asked)
}
