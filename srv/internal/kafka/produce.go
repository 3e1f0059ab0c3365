package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/kafka/records"
	"missingos/storage/command"
)

// callsAtOnce is how many partitions or topics of one request are worked on at the same time.
const callsAtOnce = dc.MaxTopicPartitions

// produceWait is the further time for a request whose batches must wait for each other.
const produceWait = 40 * time.Second

// initProducerID draws 63 random bits. A counter would go back with a restore or a recovery.
func (c *conn) initProducerID(_ context.Context, r *kmsg.InitProducerIDRequest) kmsg.Response {
	response := kmsg.NewPtrInitProducerIDResponse()
	if r.TransactionalID != nil {
		response.ErrorCode, response.ProducerID, response.ProducerEpoch = code(records.ErrTransaction), -1, -1
		return response
	}
	response.ProducerID = rand.Int64()
	return response
}

// A production is one request to produce.
type production struct {
	*conn
	request      *kmsg.ProduceRequest
	decompressed *semaphore.Weighted
	failure      atomic.Pointer[error] // why the connection must end
}

func (c *conn) produce(ctx context.Context, r *kmsg.ProduceRequest) kmsg.Response {
	p := &production{conn: c, request: r, decompressed: semaphore.NewWeighted(dc.MaxKafkaDecompressedBytes)}
	response := kmsg.NewPtrProduceResponse()
	publishing := semaphore.NewWeighted(dc.MaxKafkaProduceBytes)
	var running errgroup.Group
	running.SetLimit(callsAtOnce)
	for _, t := range r.Topics {
		answers := make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		response.Topics = append(response.Topics, kmsg.ProduceResponseTopic{Topic: t.Topic, Partitions: answers})
		for i, part := range t.Partitions {
			weight := int64(min(len(part.Records), dc.MaxKafkaProduceBytes))
			_ = publishing.Acquire(context.WithoutCancel(ctx), weight) // the batches that hold it end with ctx
			running.Go(func() error {
				defer publishing.Release(weight)
				answers[i] = p.answer(ctx, t.Topic, part)
				return nil
			})
		}
	}
	_ = running.Wait() // the answers have the errors
	if err := p.failure.Load(); err != nil {
		c.closing = *err
	}
	if r.Acks == 0 {
		return nil
	}
	return response
}

func (p *production) answer(
	ctx context.Context, topic string, part kmsg.ProduceRequestTopicPartition,
) kmsg.ProduceResponseTopicPartition {
	answer := kmsg.NewProduceResponseTopicPartition()
	answer.Partition, answer.BaseOffset = part.Partition, -1
	b, err := p.parse(part.Records)
	if err == nil {
		err = p.append(ctx, topic, b, &answer)
	}
	if err == nil {
		return answer
	}
	answer.ErrorCode, answer.ErrorMessage = produceCode(err), errorMessage(err)
	// Without acks, only the end of the connection tells of a failure. And a batch that will be sent again must not be
	// overtaken by those that are on their way: a partition that does not know their producer yet would accept them.
	retried := kerr.IsRetriable(kerr.ErrorForCode(answer.ErrorCode))
	if p.request.Acks == 0 || retried && (b == nil || b.Idempotent()) {
		p.failure.Store(new(fmt.Errorf("producing to %.80q failed: %w", topic, err)))
	}
	return answer
}

func (p *production) parse(data []byte) (*records.Batch, error) {
	switch r := p.request; {
	case r.Acks < -1 || r.Acks > 1:
		return nil, refuse(kerr.InvalidRequiredAcks, "acks must be 0, 1 or -1")
	case r.TransactionID != nil:
		return nil, records.ErrTransaction
	}
	return records.Parse(data)
}

// append gives the answer the offset of the batch's first record, and its timestamp if the topic has set that.
func (p *production) append(
	ctx context.Context, topic string, b *records.Batch, answer *kmsg.ProduceResponseTopicPartition,
) error {
	d, err := p.topic(ctx, topic)
	if err == nil && p.isNew(d) {
		_, err = p.stat(ctx, topic) // it waits for the topic's settings
	}
	if err != nil {
		return err
	}
	sentBytes := records.HeaderBytes + len(b.Records)
	if b.Compressed() {
		held, err := p.decompress(ctx, b)
		if err != nil {
			return err
		}
		defer p.decompressed.Release(held)
		defer p.decompressionMemory.Release(held)
	}
	run := client.Run{
		Partition: uint32(answer.Partition), Messages: b.Messages(), Count: int(b.NumRecords),
		SizeBytes: len(b.Records), SentBytes: sentBytes,
	}
	if b.Idempotent() {
		run.Sequence = &command.TopicSequence{
			Producer: uint64(b.ProducerID), Epoch: uint32(b.ProducerEpoch), First: uint32(b.FirstSequence),
		}
	}
	offset, timeMs, err := p.cfg.Topics.AppendTimed(ctx, d, run)
	if err != nil {
		return err
	}
	answer.BaseOffset, answer.LogAppendTime = int64(offset), cmp.Or(timeMs, -1)
	return nil
}

// decompress returns how much of the request's and the server's memory for that the batch still holds.
func (p *production) decompress(ctx context.Context, b *records.Batch) (held int64, _ error) {
	if p.decompressed.Acquire(ctx, records.DecompressBytes) != nil {
		return 0, refuse(kerr.RequestTimedOut, "the request's other batches have used up its time")
	}
	defer func() { p.decompressed.Release(records.DecompressBytes - held) }()
	if p.decompressionMemory.Acquire(ctx, records.DecompressBytes) != nil {
		return 0, refuse(kerr.RequestTimedOut, "other batches have used up the memory (MaxKafkaDecompressionMemory)")
	}
	defer func() { p.decompressionMemory.Release(records.DecompressBytes - held) }()
	if err := b.Decompress(); err != nil {
		return 0, err
	}
	return int64(len(b.Records)), nil
}

func produceCode(err error) int16 {
	switch {
	case errors.Is(err, dc.Invalid):
		return kerr.InvalidRecord.Code
	case errors.Is(err, dc.Stale):
		return kerr.InvalidProducerEpoch.Code
	case errors.Is(err, dc.Range):
		return kerr.OutOfOrderSequenceNumber.Code
	case errors.Is(err, dc.Internal): // the batch may have been appended
		return kerr.RequestTimedOut.Code
	}
	return code(err)
}
