package kafka

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/internal/kafka/records"
	"missingos/storage/command"
)

// callsAtOnce is how many partitions or topics of one request are worked on at the same time.
const callsAtOnce = dc.MaxTopicPartitions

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
	decompressed atomic.Int64
	failure      atomic.Pointer[error] // why the connection must end
}

func (c *conn) produce(ctx context.Context, r *kmsg.ProduceRequest) kmsg.Response {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	p, response := &production{conn: c, request: r}, kmsg.NewPtrProduceResponse()
	var running errgroup.Group
	running.SetLimit(callsAtOnce)
	for _, t := range r.Topics {
		answers := make([]kmsg.ProduceResponseTopicPartition, len(t.Partitions))
		response.Topics = append(response.Topics, kmsg.ProduceResponseTopic{Topic: t.Topic, Partitions: answers})
		for i, part := range t.Partitions {
			running.Go(func() error {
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
		answer.BaseOffset, err = p.append(ctx, topic, uint32(part.Partition), b)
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

// append returns the offset of the batch's first record, or -1 with an error.
func (p *production) append(ctx context.Context, topic string, partition uint32, b *records.Batch) (int64, error) {
	d, err := p.topic(ctx, topic)
	if err == nil && p.isNew(d) {
		_, err = p.stat(ctx, topic) // it waits for the topic's settings
	}
	if err != nil {
		return -1, err
	}
	if b.Compressed() {
		held, err := p.decompress(ctx, b)
		if err != nil {
			return -1, err
		}
		defer p.decompressionMemory.Release(held)
	}
	run := client.Run{Partition: partition, Messages: b.Messages(), Count: int(b.NumRecords), SizeBytes: len(b.Records)}
	if b.Idempotent() {
		run.Sequence = &command.TopicSequence{
			Producer: uint64(b.ProducerID), Epoch: uint32(b.ProducerEpoch), First: uint32(b.FirstSequence),
		}
	}
	offset, err := p.cfg.Topics.Append(ctx, d, run)
	if err != nil {
		return -1, err
	}
	return int64(offset), nil
}

// decompress returns how much of the server's memory for that the batch still holds.
func (p *production) decompress(ctx context.Context, b *records.Batch) (held int64, _ error) {
	if p.decompressionMemory.Acquire(ctx, records.DecompressBytes) != nil {
		return 0, refuse(kerr.RequestTimedOut, "other batches have used up the memory (MaxKafkaDecompressionMemory)")
	}
	defer func() { p.decompressionMemory.Release(records.DecompressBytes - held) }()
	if p.decompressed.Load() >= dc.MaxKafkaDecompressedBytes {
		return 0, refuse(kerr.RequestTimedOut,
			"the request decompresses to more than %d bytes (MaxKafkaDecompressedBytes); send this batch again",
			dc.MaxKafkaDecompressedBytes)
	}
	if err := b.Decompress(); err != nil {
		p.decompressed.Add(dc.MaxKafkaBatchBytes) // it may have been as much work
		return 0, err
	}
	p.decompressed.Add(int64(len(b.Records)))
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
