package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// kafka compares Kafka's protocol, whose client finds the leader, with the mount of node 1.
func kafka(ctx context.Context, b *bench) error {
	if os.Geteuid() != 0 {
		fmt.Println("kafka: left out, for want of root")
		return nil
	}
	ours := b.stores[0].(*missing)
	seeds, stop, err := ours.listen(ctx, "kafka")
	if err != nil {
		return err
	}
	defer stop()
	files := mountedTopic{dir: filepath.Join(ours.cluster.Mount(1), "topics")}
	brokers := []broker{files, kafkaTopic{mountedTopic: files, seeds: seeds}}
	follow := func(ctx context.Context, c channel, got func(int) bool) error { return c.follow(ctx, got) }
	const format = "%-44s %10s %10s %8s  %s\n"
	fmt.Printf(format, "Kafka's protocol", "mount", "kafka", "ratio", "all rounds")
	for _, t := range []trial{
		b.publishing(100, 1, 1), b.publishing(100, batchMessages, 1), b.publishing(100, batchMessages, manyProducers),
		b.publishing(1024, batchMessages, 1), draining("follow, 100 B, /s", 100_000, follow),
	} {
		var rates [2][]float64
		var ratios []float64
		for round := range b.rounds {
			for turn := range brokers {
				s := (round + turn) % len(brokers)
				err := onChannel(ctx, brokers[s], func(ctx context.Context, c channel) error {
					got, err := t.run(ctx, c)
					rates[s] = append(rates[s], got...)
					return err
				})
				if err != nil {
					return fmt.Errorf("%s: %w", t.lines[0], err)
				}
			}
			ratios = append(ratios, rates[1][round]/rates[0][round])
		}
		slices.Sort(ratios)
		fmt.Printf("%-44s %10.0f %10.0f %7.2fx  %.2f\n", t.lines[0], middle(rates[0], 0.5), middle(rates[1], 0.5),
			middle(ratios, 0.5), ratios)
	}
	return nil
}

// A kafkaTopic is made and dropped through the mount. Each producer has a client of its own.
type kafkaTopic struct {
	mountedTopic
	seeds     []string
	name      string
	producers chan *kgo.Client
}

func (t kafkaTopic) open(ctx context.Context, name string) (channel, error) {
	files, err := t.mountedTopic.open(ctx, name)
	if err != nil {
		return nil, err
	}
	t.mountedTopic, t.name, t.producers = files.(mountedTopic), name, make(chan *kgo.Client, manyProducers)
	for range manyProducers {
		cl, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...), kgo.DefaultProduceTopic(name), kgo.ManualFlushing(),
			kgo.ProducerBatchCompression(kgo.NoCompression()))
		if err != nil {
			return nil, err
		}
		t.producers <- cl
	}
	for range manyProducers { // connect before the clock starts
		if err := t.publish(ctx, values(100, 1)); err != nil {
			return nil, err
		}
	}
	return t, nil
}

func (t kafkaTopic) publish(ctx context.Context, values [][]byte) error {
	cl := <-t.producers
	defer func() { t.producers <- cl }()
	records, first := make([]kgo.Record, len(values)), kgo.AbortingFirstErrPromise(cl)
	for i, v := range values {
		records[i].Value = v
		cl.Produce(ctx, &records[i], first.Promise())
	}
	return errors.Join(cl.Flush(ctx), first.Err())
}

func (t kafkaTopic) follow(ctx context.Context, got func(n int) bool) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...), kgo.ConsumeTopics(t.name))
	if err != nil {
		return err
	}
	defer cl.Close()
	for {
		if fetches := cl.PollFetches(ctx); fetches.Err() != nil || !got(fetches.NumRecords()) {
			return fetches.Err()
		}
	}
}

func (t kafkaTopic) drop(ctx context.Context) error {
	for range manyProducers {
		(<-t.producers).Close()
	}
	return t.mountedTopic.drop(ctx)
}
