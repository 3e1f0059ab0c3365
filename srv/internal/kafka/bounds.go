package kafka

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// boundsTimeout is how long a Raft group without a leader holds up the other partitions of a request.
const boundsTimeout = 5 * time.Second

// A reading is the topics that a request reads from, by name.
type reading map[string]*readTopic

type readTopic struct {
	d      client.Descriptor
	bounds map[uint32]client.Bounds // of the partitions that the request names
	asked  time.Time                // for the bounds; zero if they must be asked for
}

func (r reading) add(topic string, partition int32) *readTopic {
	t := r[topic]
	if t == nil {
		t = &readTopic{bounds: map[uint32]client.Bounds{}}
		r[topic] = t
	}
	t.bounds[uint32(partition)] = client.Bounds{}
	return t
}

// findBounds asks the leaders, so the bounds include all that was acknowledged. They check the permission to read.
func (c *conn) findBounds(ctx context.Context, r reading) {
	ctx, cancel := context.WithTimeout(ctx, boundsTimeout)
	defer cancel()
	var running errgroup.Group
	running.SetLimit(callsAtOnce)
	for name, t := range r {
		if !t.asked.IsZero() {
			continue
		}
		t.asked = time.Now()
		running.Go(func() (err error) {
			if t.d.ID == 0 { // a request stays with its topic, even if another one gets the name
				t.d, err = c.topic(ctx, name)
			}
			if err == nil {
				c.cfg.Topics.Bounds(ctx, t.d, t.bounds)
				return nil
			}
			for p := range t.bounds {
				t.bounds[p] = client.Bounds{Err: err}
			}
			return nil
		})
	}
	_ = running.Wait() // the bounds have the errors
}

// readCode is code for Fetch and ListOffsets. Java's consumer does not expect REQUEST_TIMED_OUT for a partition.
func readCode(err error) int16 {
	switch c := code(err); {
	case errors.Is(err, dc.Stale):
		return kerr.OffsetOutOfRange.Code
	case c == kerr.RequestTimedOut.Code:
		return kerr.NotLeaderForPartition.Code
	default:
		return c
	}
}
