package kafka

import (
	"context"
	"errors"
	"hash/fnv"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// sarama forgets its positions whenever it joins again, and goes to the end of a partition without a commit once more.
// So the coordinator records where it has begun (docs/design/kafka.md#where-members-start).

// startingTimeout is how long a request waits for a coordinator to say whether its client is starting.
const startingTimeout = time.Second

// A newcomer is the member that has last got its assignment on a connection.
type newcomer struct {
	group      string
	topics     []string
	stamp      *command.TopicStamp
	membership uint64
	starts     map[string]map[int32]*start // of the partitions for which it was told that there is no offset
}

type start struct {
	offset   int64 // the end that the member was told, and then what has been recorded; noOffset before that
	recorded bool
}

// mayForget tells whether the client may be sarama, whose older versions do not say what they are.
func (c *conn) mayForget() bool {
	return !c.otherSoftware && c.cfg.Formats.Check(dc.Format015) == nil
}

func (c *conn) starting(ctx context.Context, add ...string) ([]string, error) {
	id := fnv.New64a()
	id.Write([]byte(c.clientID))
	return c.cfg.Topics.Starting(ctx, id.Sum64(), add)
}

// expectStarts notes the partitions without an offset in an answer to OffsetFetch, and has all brokers send the client
// here for them.
func (c *conn) expectStarts(ctx context.Context, group string, answers []kmsg.OffsetFetchResponseTopic) {
	n := &c.newcomer
	if n.group != group || !c.mayForget() {
		return
	}
	for _, t := range answers {
		for _, p := range t.Partitions {
			if p.Offset != noOffset || uint32(p.Partition) >= dc.MaxTopicPartitions {
				continue
			}
			if n.starts[t.Topic] == nil {
				if !slices.Contains(n.topics, t.Topic) {
					break
				}
				_, _ = c.starting(ctx, t.Topic) // it fails only with this coordinator, and the member then joins again
				n.starts[t.Topic] = map[int32]*start{}
			}
			n.starts[t.Topic][p.Partition] = &start{offset: noOffset}
		}
	}
}

// diverted returns the topics that the coordinator leads for this client, and that node; none after a failure.
func (c *conn) diverted(ctx context.Context) (topics []string, to dc.NodeID) {
	if !c.mayForget() {
		return nil, 0
	}
	ctx, cancel := context.WithTimeout(ctx, startingTimeout)
	defer cancel()
	if topics, _ = c.starting(ctx); len(topics) == 0 {
		return nil, 0
	}
	to, err := c.cfg.Topics.Coordinator(ctx)
	if err != nil {
		return nil, 0
	}
	if to != c.cfg.Node {
		if brokers, _ := c.cfg.Brokers(ctx); !listens(brokers, to) {
			return nil, 0
		}
	}
	return topics, to
}

// toldEnd follows an answer to ListOffsets. The first counts, because a later one may be that for a monitor.
func (n *newcomer) toldEnd(topic string, partition int32, end uint64) {
	if s := n.starts[topic][partition]; s != nil && s.offset == noOffset {
		s.offset = int64(end)
	}
}

// recordStarts stores the offsets at which the member begins, if those are the ends that it was told, and lowers them
// if it goes back. After a failure the next request tries again.
func (f *fetching) recordStarts(ctx context.Context) {
	n := &f.newcomer
	if len(n.starts) == 0 {
		return
	}
	begun := map[string][]*command.TopicOffset{}
	for _, from := range f.sources {
		partition, offset := from.answer.Partition, int64(from.cursor.Offset)
		switch s := n.starts[from.name][partition]; {
		case s == nil, s.offset == noOffset, offset < 0, s.recorded && offset >= s.offset:
		case !s.recorded && offset < s.offset: // it wants older messages, and will again
			delete(n.starts[from.name], partition)
		default:
			s.offset, s.recorded = min(s.offset, offset), true
			begun[from.name] = append(begun[from.name],
				&command.TopicOffset{Partition: uint32(partition), Offset: s.offset})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, boundsTimeout)
	defer cancel()
	for name, starts := range begun {
		d, err := f.topic(ctx, name)
		if err == nil {
			err = f.cfg.Topics.RecordStarts(ctx, d, n.group, n.stamp, n.membership, starts)
		}
		for _, o := range starts {
			n.starts[name][int32(o.Partition)].recorded = !errors.Is(err, dc.Unavailable)
		}
	}
}
