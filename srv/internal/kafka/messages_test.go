package kafka

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/internal/kafka/records"
	"missingos/srv/topic/topictest"
)

// A partitioned is a connection to a broker that has the topic t with 16 partitions, in virtual time.
type partitioned struct {
	*conn
	t     *testing.T
	world *topictest.World
	d     client.Descriptor
}

func withPartitions(t *testing.T, test func(p *partitioned)) {
	synctest.Test(t, func(t *testing.T) {
		p := &partitioned{t: t, world: topictest.New(t)}
		p.conn = &conn{Server: New(Config{
			Node: 1, Topics: p.world.Client(1), Now: time.Now, Formats: p.world.Formats(),
			Log: p.world.Log, Authorize: func(dc.Principal, dc.Verb, string) error { return nil },
		})}
		p.fetchMemory = p.fetchPool.ShareOf(0)
		p.d, _ = p.cfg.Topics.Create(t.Context(), "t", 0o755)
		p.set(func(s *client.TopicSettings) { s.Partitions = 16 })
		test(p)
		p.releaseFetched()
		if !p.fetchMemory.TryAcquire(dc.MaxKafkaFetchMemory/2) ||
			!p.decompressionMemory.TryAcquire(dc.MaxKafkaDecompressionMemory) {
			t.Error("memory was not given back")
		}
	})
}

func (p *partitioned) set(edit func(*client.TopicSettings)) {
	err := p.cfg.Topics.Set(p.t.Context(), p.d, func(s *client.TopicSettings) error { edit(s); return nil })
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *partitioned) want(got, want string) {
	p.t.Helper()
	if got != want {
		p.t.Errorf("got %.300q, want %.300q", got, want)
	}
}

// batchOf makes a record of each word. What is before an = is its key, and nothing after it is null.
func batchOf(edit func(*kmsg.RecordBatch), words ...string) []byte {
	w := records.NewWriter(nil, 0, true)
	for i, word := range words {
		m := message.Message{Offset: uint64(i), Value: []byte(word)}
		if key, value, ok := strings.Cut(word, "="); ok {
			m.Key, m.Value = []byte(key), []byte(value)
		}
		w.Add(&m, math.MaxInt)
	}
	data := w.Finish(uint64(len(words)))
	if edit == nil {
		return data
	}
	var b kmsg.RecordBatch
	_ = b.ReadFrom(data) // we have just written it
	edit(&b)
	b.Length = int32(records.HeaderBytes - 12 + len(b.Records))
	data = b.AppendTo(nil)
	binary.BigEndian.PutUint32(data[17:], crc32.Checksum(data[21:], crc32.MakeTable(crc32.Castagnoli)))
	return data
}

func produceRequest(first int32, batches ...[]byte) *kmsg.ProduceRequest {
	topic := kmsg.ProduceRequestTopic{Topic: "t"}
	for i, b := range batches {
		topic.Partitions = append(topic.Partitions,
			kmsg.ProduceRequestTopicPartition{Partition: first + int32(i), Records: b})
	}
	return &kmsg.ProduceRequest{Acks: -1, Topics: []kmsg.ProduceRequestTopic{topic}}
}

// send produces to partitions from first on, and returns their offsets or errors.
func (p *partitioned) send(first int32, batches ...[]byte) string {
	var all []string
	response := p.produce(p.t.Context(), produceRequest(first, batches...)).(*kmsg.ProduceResponse)
	for _, a := range response.Topics[0].Partitions {
		if all = append(all, fmt.Sprint(a.BaseOffset)); a.ErrorCode != 0 {
			all[len(all)-1] = kerr.TypedErrorForCode(a.ErrorCode).Message
		}
	}
	return strings.Join(all, " ")
}

// get fetches partitions from 0 on. For each it returns the error, or the values, the next offset and the end.
func (p *partitioned) get(r kmsg.FetchRequest, partitionBytes int32, offsets ...int64) string {
	r.Version, r.Topics = 11, []kmsg.FetchRequestTopic{{Topic: "t"}}
	for i, offset := range offsets {
		r.Topics[0].Partitions = append(r.Topics[0].Partitions,
			kmsg.FetchRequestTopicPartition{Partition: int32(i), FetchOffset: offset, PartitionMaxBytes: partitionBytes})
	}
	var all []string
	for i, a := range p.fetch(p.t.Context(), &r).(*kmsg.FetchResponse).Topics[0].Partitions {
		from := kgo.ProcessFetchPartitionOpts{Offset: offsets[i]}
		got, next := kgo.ProcessFetchPartition(from, &a, kgo.DefaultDecompressor(), nil)
		var text strings.Builder
		for _, record := range got.Records {
			fmt.Fprintf(&text, "%.4s ", record.Value)
		}
		all = append(all, fmt.Sprintf("%s%d/%d", &text, next, a.HighWatermark))
		if e, ok := errors.AsType[*kerr.Error](got.Err); ok {
			all[i] = e.Message
		}
	}
	return strings.Join(all, "|")
}

var ample = kmsg.FetchRequest{MaxBytes: math.MaxInt32}

func TestProduceAnswersEachPartition(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		numbered := func(epoch int16, first int32) []byte {
			return batchOf(func(b *kmsg.RecordBatch) {
				b.ProducerID, b.ProducerEpoch, b.FirstSequence = 7, epoch, first
			}, "a", "b")
		}
		good := batchOf(nil, "a")
		p.want(p.send(13, batchOf(nil, "a", "b\n"), batchOf(nil, strings.Repeat("x", dc.MaxValueBytes+1)), good, good),
			"0 MESSAGE_TOO_LARGE 0 UNKNOWN_TOPIC_OR_PARTITION")
		p.want(p.send(-1, good), "UNKNOWN_TOPIC_OR_PARTITION")
		p.want(p.send(0, numbered(1, 0), numbered(1, 0), numbered(1, 0), numbered(1, 0)), "0 0 0 0")
		p.want(p.send(0, numbered(1, 0), numbered(1, 2), numbered(1, 3), numbered(0, 2)),
			"0 2 OUT_OF_ORDER_SEQUENCE_NUMBER INVALID_PRODUCER_EPOCH")
		if p.closing != nil {
			t.Errorf("the connection ends: %v", p.closing)
		}

		p.world.LoseAnswer.Store(new(func(method string) bool { return strings.HasSuffix(method, "Change") }))
		p.want(p.send(0, numbered(1, 2)), "REQUEST_TIMED_OUT")
		if p.world.LoseAnswer.Store(nil); p.closing == nil {
			t.Error("the next batch on the connection could overtake the retry")
		}
		p.want(p.send(0, numbered(1, 2)), "2")

		for data, fails := range map[string]bool{string(good): false, "bad": true} {
			silent := produceRequest(0, []byte(data))
			silent.Acks, p.closing = 0, nil
			if response := p.produce(p.t.Context(), silent); response != nil || (p.closing != nil) != fails {
				t.Errorf("without acks: got %v, and the connection ends with %v", response, p.closing)
			}
		}
		p.want(p.get(ample, dc.MiB, 0), "a b a b a 5/5")
	})
}

func TestAllBatchesOfALargeRequestArePublished(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		large := batchOf(func(b *kmsg.RecordBatch) { b.Attributes, b.Records = 2, snappy.Encode(nil, b.Records) },
			slices.Repeat([]string{strings.Repeat("x", dc.MiB-100)}, 8)...)
		request := produceRequest(0, slices.Repeat([][]byte{large}, 16)...)
		plain := batchOf(nil, strings.Repeat("x", dc.MiB), strings.Repeat("y", dc.MiB))
		request.Topics = append(request.Topics, produceRequest(0, slices.Repeat([][]byte{plain}, 16)...).Topics...)
		codes := map[int16]int{}
		for _, topic := range p.produce(p.t.Context(), request).(*kmsg.ProduceResponse).Topics {
			for _, a := range topic.Partitions {
				codes[a.ErrorCode]++
			}
		}
		if codes[0] != 32 {
			t.Errorf("the codes and their numbers: %v", codes)
		}
	})
}

func TestFetchKeepsItsLimitsOfSize(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		long := func(s string) string { return strings.Repeat(s, 1000) }
		p.send(0, batchOf(nil, long("a"), long("b"), long("c")), batchOf(nil, long("d"), long("e")))
		p.want(p.get(ample, dc.MiB, 1, 0, 0), "bbbb cccc 3/3|dddd eeee 2/2|0/0")
		p.want(p.get(ample, 1500, 0, 0), "aaaa 1/3|dddd 1/2")
		p.want(p.get(ample, 1, 0, 0), "aaaa 1/3|0/2")
		p.want(p.get(kmsg.FetchRequest{}, dc.MiB, 3, 0), "3/3|dddd 1/2")
		p.want(p.get(kmsg.FetchRequest{MaxBytes: 4500}, dc.MiB, 0, 0), "aaaa bbbb cccc 3/3|dddd 1/2")
		p.want(p.get(ample, dc.MiB, 4, -1, 0), "OFFSET_OUT_OF_RANGE|OFFSET_OUT_OF_RANGE|0/0")

		huge := batchOf(nil, string(bytes.Repeat([]byte("x"), dc.MiB)))
		for range 20 {
			p.send(2, huge)
		}
		p.want(p.get(ample, math.MaxInt32, 3, 2, 0), "3/3|2/2|"+strings.Repeat("xxxx ", 15)+"15/20")
		p.set(func(s *client.TopicSettings) { s.Retention = time.Second })
		time.Sleep(time.Minute)
		p.want(p.get(ample, dc.MiB, 2, 2), "OFFSET_OUT_OF_RANGE|2/2")
	})
}

func TestFetchWaitsForItsBytes(t *testing.T) {
	fetchWaitsForItsBytes(t, false)
	fetchWaitsForItsBytes(t, true)
}

func fetchWaitsForItsBytes(t *testing.T, release013 bool) {
	withPartitions(t, func(p *partitioned) {
		p.world.Release013.Store(release013)
		timed := func(minBytes int32, offsets ...int64) string {
			began := time.Now()
			request := kmsg.FetchRequest{MaxBytes: dc.MiB, MinBytes: minBytes, MaxWaitMillis: 20_000}
			got := p.get(request, dc.MiB, offsets...)
			return fmt.Sprint(got, " after ", time.Since(began))
		}
		p.want(timed(1, 0, 0), "0/0|0/0 after 20s")
		go func() {
			for _, word := range []string{"a", "b", strings.Repeat("c", 500)} {
				time.Sleep(3100 * time.Millisecond)
				p.send(1, batchOf(nil, word))
			}
		}()
		p.want(timed(1, 0, 0), "0/0|a 1/1 after 3.1s")
		p.want(timed(500, 0, 1), "0/0|b cccc 3/3 after 6.2s")
		p.want(timed(5000, 0, 1), "0/0|b cccc 3/3 after 20s")
		p.want(timed(1, 0, 9), "0/0|OFFSET_OUT_OF_RANGE after 0s")
	})
}

func TestAConsumerGetsPastWhatCompactionHasRemoved(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		p.send(0, batchOf(nil, "a=1", "b=1", "a=2", "c=1", "c=", "b="))
		time.Sleep(dc.TopicTombstoneAge + time.Hour)
		p.set(func(s *client.TopicSettings) { s.Compact = time.Minute })
		time.Sleep(time.Hour)
		p.want(p.get(ample, dc.MiB, 0), "2 6/6")
		began := time.Now()
		p.want(p.get(kmsg.FetchRequest{MaxBytes: dc.MiB, MinBytes: 1, MaxWaitMillis: 500}, dc.MiB, 3), "6/6")
		p.want(time.Since(began).String(), "500ms")
	})
}

// log returns the file of partition 0.
func (p *partitioned) log() string {
	st, err := p.cfg.Topics.Stat(p.t.Context(), p.d)
	p.is(err, nil)
	part := st.Partitions[0]
	from := client.TopicByte{At: part.FirstByte, Compactions: part.Compactions}
	text, err := p.cfg.Topics.Read(p.t.Context(), p.d, from, dc.MiB, nil)
	p.is(err, nil)
	p.want(fmt.Sprint(len(text)), fmt.Sprint(part.NextByte-part.FirstByte))
	return string(text)
}

func (p *partitioned) is(got, want error) {
	p.t.Helper()
	if !errors.Is(got, want) {
		p.t.Fatalf("got %v, want %v", got, want)
	}
}

func TestATopicOfLinesTakesAnyRecordOfTheAdvertisedSize(t *testing.T) {
	withPartitions(t, func(p *partitioned) {
		large := strings.Repeat("x", maxMessageBytes-100)
		w := records.NewWriter(nil, 0, false)
		w.Add(&message.Message{Value: []byte("h"), Headers: []message.Header{{Name: "t", Value: large}}}, math.MaxInt)
		batches := [][]byte{batchOf(nil, "a\n", "b\nc", "\n\n", `\n`), batchOf(nil, large+"=k"), w.Finish(1)}
		p.world.Release013.Store(true)
		p.want(p.send(0, batches...), "INVALID_RECORD MESSAGE_TOO_LARGE MESSAGE_TOO_LARGE")
		p.world.Release013.Store(false)
		p.want(p.send(0, batches...), "0 0 0")
		p.want(p.get(ample, 2*dc.MiB, 0, 0, 0), "a\n b\nc \n\n \\n 4/4|k 1/1|h 1/1")
		p.want(p.log(), "a\nb\\nc\n\\n\n\\n\n")
		p.want(p.send(0, batchOf(nil, large+"="+large)), "MESSAGE_TOO_LARGE")
	})
}
