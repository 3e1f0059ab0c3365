package kafka

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/snappy"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func compressed(b *kmsg.RecordBatch) { b.Attributes, b.Records = 2, snappy.Encode(nil, b.Records) }

func TestOnlyAMessageAboveTheRealLimitIsRefused(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		largest := strings.Repeat("x", dc.MaxTopicMessageBytes)
		many := batchOf(compressed, slices.Repeat([]string{largest[:dc.MiB/2]}, 17)...)
		p.want(p.send(0, batchOf(compressed, largest[:dc.MiB+1]), many), "MESSAGE_TOO_LARGE MESSAGE_TOO_LARGE")
		p.world.Release015.Store(true)
		p.is(p.change(setConfig, "max.message.bytes=52428800"), kerr.InvalidConfig)
		p.is(p.change(setConfig, "message.timestamp.type=LogAppendTime"), kerr.InvalidConfig)
		p.is(p.change(setConfig, "max.message.bytes=1048588 message.timestamp.type=CreateTime"), nil)
		p.world.Release015.Store(false)
		p.is(p.change(setConfig, "max.message.bytes=52428800"), nil)
		p.want(p.send(0, batchOf(nil, "a"), batchOf(compressed, largest), batchOf(nil, largest+"x"), many),
			"0 0 MESSAGE_TOO_LARGE 0")
		p.want(p.send(0, batchOf(nil, largest, "b"), batchOf(nil, "c")), "1 1")

		// The first message of a response comes whatever its size, and any other if it fits.
		p.want(p.get(ample, dc.MiB, 0, 0), "a 1/3|0/2")
		p.want(p.get(ample, 3*dc.MiB, 0, 0), "a 1/3|0/2")
		p.want(p.get(ample, dc.MiB, 1, 1), "xxxx 2/3|c 2/2")
		p.want(p.get(kmsg.FetchRequest{MaxBytes: 1}, 1, 3, 0), "3/3|xxxx 1/2")
		p.want(p.get(ample, math.MaxInt32, 0, 0), "a xxxx b 3/3|0/2")
		p.want(p.get(ample, math.MaxInt32, 2, 0), "b 3/3|xxxx c 2/2")
	})
}

func TestMaxMessageBytesAndCtlChangeTheSameLimit(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		shown := func() string {
			s, err := p.cfg.Topics.Settings(p.t.Context(), p.d)
			p.is(err, nil)
			stated := statedConfigs(s)["max.message.bytes"]
			return fmt.Sprintf("%d %d %s", s.MessageLimit(), s.Kafka.MaxBatchBytes, stated)
		}
		p.is(p.change(setConfig, "max.message.bytes=10000000"), nil)
		p.want(shown(), "8388608 10000000 10000000")
		p.set(func(s *client.TopicSettings) { s.SetMessageLimit(2 * dc.MiB) })
		p.want(shown(), "2097152 0 2097152")
		p.is(p.change(setConfig, "retention.ms=5000"), nil)
		p.want(shown(), "2097152 0 2097152")
		p.is(p.change(setConfig, "max.message.bytes=100"), nil)
		p.want(shown(), "1048576 100 100")
		p.set(func(s *client.TopicSettings) { s.SetMessageLimit(dc.GiB) })
		p.is(p.change(kmsg.IncrementalAlterConfigOpDelete, "max.message.bytes"), nil)
		p.want(shown(), "1048576 0 ")
	})
}
