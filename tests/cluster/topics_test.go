package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
	"missingos/srv/dcpb"
)

// Half of the consumers share one consumer group, the others are spread over all topics. Each takes one message, after the leader that they were waiting at was killed.
func TestManyTopicsAndConsumers(t *testing.T) {
	topics, consumers := 100, 1000
	if os.Getenv("DC_LONG") != "" {
		topics, consumers = 1000, 10_000
	}
	c := Start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	each := func(what string, n int, fn func(i int) error) {
		var g errgroup.Group
		g.SetLimit(32)
		began := time.Now()
		for i := range n {
			g.Go(func() error { return fn(i) })
		}
		if err := g.Wait(); err != nil {
			t.Fatal(what, err)
		}
		t.Logf("%d %s: %v", n, what, time.Since(began))
	}
	doomed := 0
	c.Wait("a leader of topics", func(st *dcpb.MetaStatusReply) string {
		if doomed = int(st.Groups[len(st.Groups)-1].Leader); doomed == 0 {
			return "there is none"
		}
		return ""
	})
	var fronts []*client.Topics
	for _, n := range []int{1 + doomed%3, 1 + (doomed+1)%3} {
		fronts = append(fronts, client.NewTopics(c.Client(n), c.Meta(n)))
	}
	all := make([]client.Descriptor, topics)
	each("topics made", topics, func(i int) (err error) {
		f := fronts[i%2]
		all[i], err = f.Create(ctx, fmt.Sprint("t", i), 0o755)
		return errors.Join(err, f.CreateGroup(ctx, all[i], "g"), f.SetGroup(ctx, all[i], "g", client.GroupSettings{Visibility: new(time.Minute)}))
	})
	topicOf := func(i int) client.Descriptor { return all[max(0, i-consumers/2)%topics] }
	seen, done := make([]atomic.Int32, consumers), make(chan error, consumers)
	for i := range consumers {
		go func() {
			got, err := fronts[i%2].Consumer(topicOf(i), "g").Next(ctx, 1)
			if err == nil {
				seen[got[0].Message.TimestampMs].Add(1)
				err = fronts[i%2].Settle(ctx, topicOf(i), "g", client.TopicAck, 0, got[0].ID)
			}
			done <- err
		}()
	}
	each("line formed", 1, func(int) error {
		for ; ; time.Sleep(100 * time.Millisecond) {
			members, err := fronts[0].Members(ctx, all[0], "g")
			if dc.KindOf(err) == dc.Unavailable && ctx.Err() == nil { // it queues behind the arriving consumers
				continue
			}
			if err != nil || len(members) > consumers/2 {
				return err
			}
		}
	})
	c.Kill(doomed)
	each("messages published", consumers, func(i int) error {
		return fronts[i%2].Publish(ctx, topicOf(i), []client.Outgoing{{Message: message.Message{TimestampMs: int64(i)}}})
	})
	each("consumers served", consumers, func(int) error { return <-done })
	for i := range seen {
		if n := seen[i].Load(); n != 1 {
			t.Errorf("message %d was delivered %d times", i, n)
		}
	}
}
