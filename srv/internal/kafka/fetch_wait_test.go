package kafka

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/topic/topictest"
)

func TestIdleTopicsCostNoCallsOfTheirOwn(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		ctx, topics := p.t.Context(), p.cfg.Topics
		request := &kmsg.FetchRequest{Version: 11, MaxBytes: dc.MiB, MinBytes: 1, MaxWaitMillis: 500}
		all := make([]client.Descriptor, 200)
		for i := range all {
			all[i], _ = topics.Create(ctx, fmt.Sprint(i), 0o755) // the fetch would fail
			request.Topics = append(request.Topics, kmsg.FetchRequestTopic{
				Topic: all[i].Name, Partitions: []kmsg.FetchRequestTopicPartition{{PartitionMaxBytes: dc.MiB}},
			})
		}
		poll := func() string {
			var news strings.Builder
			began := time.Now()
			for i, topic := range p.fetch(ctx, request).(*kmsg.FetchResponse).Topics {
				if a := topic.Partitions[0]; a.ErrorCode != 0 || len(a.RecordBatches) > 0 {
					fmt.Fprintf(&news, "%d:%d ", i, a.HighWatermark)
					request.Topics[i].Partitions[0].FetchOffset = max(0, a.HighWatermark)
				}
			}
			return news.String() + time.Since(began).String()
		}
		publish := func(i int) { _ = topics.Publish(ctx, all[i], []client.Outgoing{{}}) } // poll shows a failure

		p.want(poll(), "500ms")
		var calls atomic.Int64
		p.world.LoseAnswer.Store(new(func(string) bool { calls.Add(1); return false }))
		p.want(poll(), "500ms")
		p.want(fmt.Sprint(calls.Load()), fmt.Sprint(2*len(topictest.Groups)))

		publish(7)
		publish(8)
		p.want(poll(), "7:1 8:1 0s")
		time.AfterFunc(100*time.Millisecond, func() { publish(9) })
		p.want(poll(), "9:1 100ms")

		p.is(topics.Drop(ctx, all[10], false), nil)
		all[10], _ = topics.Create(ctx, "10", 0o755)
		publish(10)
		p.want(poll(), "10:1 0s")
		p.is(topics.Drop(ctx, all[11], false), nil)
		p.want(poll(), "11:-1 0s")
	})
}
