package kafka

import (
	"context"
	"encoding/binary"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A lossyConn loses an answer to Produce on demand. A kill alone would seldom come between a commit and its answer.
type lossyConn struct {
	net.Conn
	produces atomic.Bool
	lose     <-chan chan struct{} // the connection breaks when the inner channel is closed
}

func (c *lossyConn) Write(p []byte) (int, error) {
	c.produces.Store(len(p) > 6 && kmsg.Key(binary.BigEndian.Uint16(p[4:])) == kmsg.Produce)
	return c.Conn.Write(p)
}

func (c *lossyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil || !c.produces.Load() {
		return n, err
	}
	select {
	case broken := <-c.lose:
		<-broken
		return 0, net.ErrClosed
	default:
		return n, nil
	}
}

// Every node is a broker and may lead groups, and each is killed in turn.
func TestAnIdempotentProducersMessagesArriveOnceAndInOrder(t *testing.T) {
	const partitions = 3
	c, lose := start(t), make(chan chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), 3*timeout)
	defer cancel()
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &lossyConn{Conn: conn, lose: lose}, nil
	}
	cl := c.client(t, kgo.Dialer(dial), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
		kgo.MaxBufferedRecords(3000), kgo.ProducerBatchMaxBytes(2000), kgo.StopProducerOnDataLossDetected(),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }))
	must(t, createTopic(t, cl, "once", partitions))

	var sent int
	var acked atomic.Int64
	var enough atomic.Bool
	var producing sync.WaitGroup
	finish := func() { enough.Store(true); producing.Wait() }
	defer finish()
	producing.Go(func() {
		for ; !enough.Load() && ctx.Err() == nil; sent++ {
			n := sent / partitions
			r := &kgo.Record{Topic: "once", Partition: int32(sent % partitions), Value: []byte(strconv.Itoa(n))}
			cl.Produce(ctx, r, func(r *kgo.Record, err error) {
				if acked.Add(1); (err != nil || r.Offset != int64(n)) && !t.Failed() {
					t.Errorf("message %d of partition %d got offset %d, %v", n, r.Partition, r.Offset, err)
				}
			})
		}
		_ = cl.Flush(ctx) // the records have the errors
	})
	for _, node := range []string{"1", "2", "3"} {
		broken := make(chan struct{})
		select {
		case lose <- broken:
		case <-ctx.Done():
			t.Fatal("no batch is answered\n", c.Logs())
		}
		_, err := c.Dcctl("local", "kill", node)
		close(broken)
		must(t, err)
		for goal := acked.Load() + 6000; acked.Load() < goal && ctx.Err() == nil; { // more than were buffered
			time.Sleep(10 * time.Millisecond)
		}
		if ctx.Err() != nil {
			t.Errorf("the producer does not go on without node %s\n%s", node, c.Logs())
		}
		c.Run(t, "local", "start", node)
	}
	finish()

	var next [partitions]int
	for _, r := range c.firstRecords(t, "once", sent) {
		if n := next[r.Partition]; string(r.Value) != strconv.Itoa(n) || r.Offset != int64(n) {
			t.Fatalf("partition %d has %s at offset %d, want %d", r.Partition, r.Value, r.Offset, n)
		}
		next[r.Partition]++
	}
	t.Logf("%d messages", sent)
}
