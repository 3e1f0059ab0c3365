package kafka

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/dc"
)

func TestLogAppendTimeReplacesTheProducersTimestamps(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		began := time.Now().UnixMilli()
		// produce sends two records of the time 5, and returns the answer's time.
		produce := func(sequence int32) int64 {
			time.Sleep(time.Second)
			request := produceRequest(0, batchOf(func(b *kmsg.RecordBatch) {
				b.FirstTimestamp, b.MaxTimestamp, b.ProducerID, b.ProducerEpoch, b.FirstSequence = 5, 5, 7, 0, sequence
				compressed(b)
			}, "a", "b"))
			return p.produce(p.t.Context(), request).(*kmsg.ProduceResponse).Topics[0].Partitions[0].LogAppendTime
		}
		before := produce(0)
		p.is(p.change(setConfig, "message.timestamp.type=LogAppendTime"), nil)
		first, second, repeated := produce(2), produce(4), produce(2)
		p.is(p.change(kmsg.IncrementalAlterConfigOpDelete, "message.timestamp.type"), nil)
		p.want(fmt.Sprint(before, first-began, second-began, repeated-began, produce(6)), "-1 2000 3000 2000 -1")

		for _, version := range []int16{3, 11} {
			r := ample
			r.Version, r.Topics = version, []kmsg.FetchRequestTopic{
				{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{{FetchOffset: 1, PartitionMaxBytes: dc.MiB}}},
			}
			answer := &p.fetch(p.t.Context(), &r).(*kmsg.FetchResponse).Topics[0].Partitions[0]
			got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{}, answer, kgo.DefaultDecompressor(), nil)
			var text strings.Builder
			for _, r := range got.Records {
				fmt.Fprintf(&text, "%d:%d:%d ", r.Offset, r.Attrs.TimestampType(), r.Timestamp.UnixMilli()%began)
			}
			p.want(text.String(), "1:0:5 2:1:2000 3:1:2000 4:1:3000 5:1:3000 6:0:5 7:0:5 ")
		}

		list := &kmsg.ListOffsetsRequest{Topics: []kmsg.ListOffsetsRequestTopic{
			{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: first + 1}}},
		}}
		found := p.listOffsets(p.t.Context(), list).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
		p.want(fmt.Sprint(found.Offset, found.Timestamp), fmt.Sprint(4, second))
	})
}
