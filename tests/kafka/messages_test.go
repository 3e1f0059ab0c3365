package kafka

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// firstRecords consumes a topic from its beginning until it has n records or more.
func (c *cluster) firstRecords(t *testing.T, topic string, n int) (all []*kgo.Record) {
	t.Helper()
	cl, ctx := c.client(t, kgo.ConsumeTopics(topic)), soon(t)
	defer cl.Close()
	for len(all) < n {
		fetches := cl.PollFetches(ctx)
		must(t, fetches.Err())
		all = append(all, fetches.Records()...)
	}
	return all
}

// ask writes a request to a clone file and returns the answer.
func (c *cluster) ask(t *testing.T, name, request string) string {
	t.Helper()
	f, err := os.OpenFile(c.path(name), os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	_, err = f.WriteString(request + "\n")
	must(t, err)
	answer, err := io.ReadAll(f)
	must(t, err)
	return string(answer)
}

func TestMessages(t *testing.T) {
	c := start(t)
	cl := c.client(t)

	t.Run("records come back exactly with every codec", func(t *testing.T) {
		must(t, createTopic(t, cl, "exact", 1))
		var want []*kgo.Record
		for _, codec := range []kgo.CompressionCodec{
			kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(),
			kgo.Lz4Compression(), kgo.ZstdCompression(),
		} {
			sent := []*kgo.Record{
				{Key: []byte("k"), Value: []byte(strings.Repeat("line\n", 100_000)), Timestamp: time.UnixMilli(1234)},
				{Timestamp: time.UnixMilli(0)},
				{Key: []byte{}, Value: []byte{}},
				{Key: []byte{0xff}, Value: []byte{0xfe}, Headers: []kgo.RecordHeader{
					{Key: "a"}, {Key: "a", Value: []byte{}}, {Key: "b", Value: []byte{0x80}},
				}},
			}
			producer := c.client(t, kgo.DefaultProduceTopic("exact"), kgo.ProducerBatchCompression(codec))
			must(t, producer.ProduceSync(soon(t), sent...).FirstErr())
			want = append(want, sent...)
		}
		for i, got := range c.firstRecords(t, "exact", len(want)) {
			content := func(r *kgo.Record) []any {
				headers := append([]kgo.RecordHeader{}, r.Headers...)
				return []any{r.Offset, r.Key, r.Value, headers, r.Timestamp.UnixMilli()}
			}
			if !reflect.DeepEqual(content(got), content(want[i])) {
				t.Errorf("got %.300s, want %.300s",
					fmt.Sprintf("%#v", content(got)), fmt.Sprintf("%#v", content(want[i])))
			}
		}
		shown := c.ask(t, "topics/exact/.dc/fetch", "from=earliest format=json")
		for line := range strings.Lines(shown) {
			if !json.Valid([]byte(line)) || strings.ToValidUTF8(line, "") != line {
				t.Errorf("not JSON: %.200q", line)
			}
		}
		if n := strings.Count(shown, `"value":null}`+"\n"); n != 5 {
			t.Errorf("the mount shows %d null values", n)
		}
	})

	t.Run("the mount and Kafka read each other", func(t *testing.T) {
		must(t, os.Mkdir(c.path("topics/lines"), 0o755))
		must(t, os.WriteFile(c.path("topics/lines/log"), []byte("one\n\n"), 0))
		c.ask(t, "topics/lines/.dc/produce",
			`{"value":"two","key":"k","headers":{"h":"v"},"timestamp":"2001-09-09T01:46:40Z"}`)
		for i, acks := range []kgo.Acks{kgo.AllISRAcks(), kgo.LeaderAck(), kgo.NoAck()} {
			producer := c.client(t, kgo.RequiredAcks(acks), kgo.DisableIdempotentWrite())
			must(t, producer.ProduceSync(soon(t), &kgo.Record{Topic: "lines", Value: fmt.Append(nil, i)}).FirstErr())
		}
		got := c.firstRecords(t, "lines", 6)
		if r := got[2]; string(got[0].Value) != "one" || time.Since(got[0].Timestamp).Abs() > time.Hour ||
			got[1].Value == nil || got[1].Key != nil ||
			fmt.Sprintf("%s %s %s %d", r.Key, r.Value, r.Headers, r.Timestamp.Unix()) != "k two [{h v}] 1000000000" {
			t.Errorf("got %+v, %+v and %+v", got[0], got[1], r)
		}
		if log, err := os.ReadFile(c.path("topics/lines/log")); string(log) != "one\n\ntwo\n0\n1\n2\n" {
			t.Errorf("the log is %q, %v", log, err)
		}
	})

	t.Run("offsets by time", func(t *testing.T) {
		must(t, createTopic(t, cl, "times", 1))
		for _, ms := range []int64{1000, 3000, 2000, 5000, 4000} {
			must(t, cl.ProduceSync(soon(t), &kgo.Record{Topic: "times", Timestamp: time.UnixMilli(ms)}).FirstErr())
		}
		for ms, want := range map[int64][2]int64{
			-2: {0, -1}, -1: {5, -1}, 0: {0, 1000}, 2000: {1, 3000}, 3001: {3, 5000}, 5000: {3, 5000}, 5001: {-1, -1},
		} {
			request := kmsg.NewPtrListOffsetsRequest()
			request.Topics = []kmsg.ListOffsetsRequestTopic{
				{Topic: "times", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: ms}}},
			}
			response, err := request.RequestWith(soon(t), cl)
			must(t, err)
			if p := response.Topics[0].Partitions[0]; p.ErrorCode != 0 || [2]int64{p.Offset, p.Timestamp} != want {
				t.Errorf("at %d: got %+v, want %v", ms, p, want)
			}
		}
	})

	t.Run("the quota holds", func(t *testing.T) {
		must(t, createTopic(t, cl, "small", 1))
		must(t, os.WriteFile(c.path("topics/small/.dc/ctl"), []byte("quota bytes 10K\n"), 0))
		for i, want := range []error{nil, kerr.PolicyViolation} {
			err := cl.ProduceSync(soon(t), &kgo.Record{Topic: "small", Value: make([]byte, 6000)}).FirstErr()
			if !errors.Is(err, want) {
				t.Errorf("record %d: got %v, want %v", i, err, want)
			}
		}
	})

	t.Run("transactions are refused", func(t *testing.T) {
		request := &kmsg.InitProducerIDRequest{TransactionalID: new("tx")}
		response, err := request.RequestWith(soon(t), cl.SeedBrokers()[0])
		must(t, err)
		if response.ErrorCode != kerr.TransactionalIDAuthorizationFailed.Code {
			t.Errorf("got %+v", response)
		}
	})

	t.Run("every broker checks the modes", func(t *testing.T) {
		must(t, os.Mkdir(c.path("auth/users/stranger"), 0o755))
		must(t, os.WriteFile(c.path("auth/users/stranger/ctl"), []byte("uid 54321\n"), 0))
		c.brokers = c.Listen(t, "kafka", "--no-tls", "--anonymous", "stranger")
		for mode, want := range map[os.FileMode]int16{0o711: kerr.TopicAuthorizationFailed.Code, 0o755: 0} {
			must(t, os.Chmod(c.path("topics/times"), mode))
			for _, broker := range c.client(t).SeedBrokers() {
				for _, offset := range []int64{0, 5} {
					request := kmsg.NewPtrFetchRequest()
					request.Topics = []kmsg.FetchRequestTopic{{
						Topic: "times", TopicID: topicID(t, c, "times"),
						Partitions: []kmsg.FetchRequestTopicPartition{{FetchOffset: offset}},
					}}
					response, err := broker.RetriableRequest(soon(t), request)
					must(t, err)
					p := response.(*kmsg.FetchResponse).Topics[0].Partitions[0]
					if p.ErrorCode != want || (len(p.RecordBatches) > 0) != (want == 0 && offset == 0) {
						t.Errorf("mode %o, offset %d: got %+v", mode, offset, p)
					}
				}
			}
		}
		err := c.client(t).ProduceSync(soon(t), &kgo.Record{Topic: "times"}).FirstErr()
		if !errors.Is(err, kerr.TopicAuthorizationFailed) {
			t.Errorf("producing: got %v", err)
		}
		must(t, os.Chmod(c.path("topics/times"), 0o777))
		deleted, err := (&kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: "times", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: -1}}},
		}}).RequestWith(soon(t), c.client(t))
		must(t, err)
		altered, err := (&kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "times"},
		}}).RequestWith(soon(t), c.client(t))
		must(t, err)
		if want := kerr.TopicAuthorizationFailed.Code; deleted.Topics[0].Partitions[0].ErrorCode != want ||
			altered.Resources[0].ErrorCode != want {
			t.Errorf("only the owner may delete records and change configs: got %+v and %+v", deleted, altered)
		}
	})
}

func topicID(t *testing.T, c *cluster, name string) [16]byte {
	request := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
	response, err := request.RequestWith(soon(t), c.client(t))
	must(t, err)
	return response.Topics[0].TopicID
}
