package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"golang.org/x/sync/errgroup"

	"missingos/srv/client"
	"missingos/srv/dc"
)

const (
	batchMessages   = 500
	manyProducers   = 16
	latencyMessages = 300
	latencyApart    = 3 * time.Millisecond
	topicFormat     = "%-44s %10s %10s %10s %10s %8s %8s\n"
)

// A broker makes channels: topics with one partition, or streams, with three replicas.
type broker interface {
	open(ctx context.Context, name string) (channel, error)
}

// A channel's readers begin with its first message and tell got how many have come, until it says false.
type channel interface {
	publish(ctx context.Context, values [][]byte) error
	follow(ctx context.Context, got func(n int) bool) error
	consume(ctx context.Context, atOnce int, got func(n int) bool) error // and acknowledge
	drop(ctx context.Context) error
}

// A trial measures a figure for each of its lines on a new channel.
type trial struct {
	lines []string
	run   func(ctx context.Context, c channel) ([]float64, error)
}

func topics(ctx context.Context, b *bench) error {
	var always, lazy jetStream
	defer always.down()
	defer lazy.down()
	if err := errors.Join(always.up(b.tmp, "always"), lazy.up(b.tmp, "2m")); err != nil {
		return err
	}
	ours := b.stores[0].(*missing)
	c, r, err := ours.client(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	mount := mountedTopic{dir: filepath.Join(ours.cluster.Mount(1), "topics")}
	brokers := []broker{clientTopic{Topics: client.NewTopics(c, client.NewMeta(c))}, mount, &always, &lazy}
	fmt.Printf(topicFormat, "topics beside JetStream "+server.VERSION, "client", "mount", "always", "lazy", "/always", "/lazy")
	for _, t := range b.trials() {
		if !strings.Contains(t.lines[0], b.match) {
			continue
		}
		if err := b.try(ctx, t, brokers); err != nil {
			return fmt.Errorf("%s: %w", t.lines[0], err)
		}
	}
	return nil
}

func (b *bench) trials() (all []trial) {
	for _, size := range []int{100, 1024} {
		for _, atOnce := range []int{1, batchMessages} {
			all = append(all, b.publishing(size, atOnce, 1), b.publishing(size, atOnce, manyProducers))
		}
	}
	follow := func(ctx context.Context, c channel, got func(int) bool) error { return c.follow(ctx, got) }
	consume := func(atOnce int) reading {
		return func(ctx context.Context, c channel, got func(int) bool) error { return c.consume(ctx, atOnce, got) }
	}
	return append(all,
		b.latency("publish to follower", follow), b.latency("publish to queue reader", consume(1)),
		draining("follow, 100 B, /s", 100_000, follow),
		draining(fmt.Sprintf("take+ack, 100 B, %d at once, /s", batchMessages), 100_000, consume(batchMessages)),
		draining("take+ack, 100 B, 1 at once, /s", 2000, consume(1)))
}

// try runs a trial on the brokers in turns and prints the medians.
func (b *bench) try(ctx context.Context, t trial, brokers []broker) error {
	figures := make([][4][]float64, len(t.lines))
	for turn := range b.rounds * len(brokers) {
		s := (turn + turn/len(brokers)) % len(brokers)
		err := onChannel(ctx, brokers[s], func(ctx context.Context, c channel) error {
			got, err := t.run(ctx, c)
			for i, v := range got {
				figures[i][s] = append(figures[i][s], v)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("%T: %w", brokers[s], err)
		}
	}
	for i, line := range t.lines {
		m := func(s int) float64 { return middle(figures[i][s], 0.5) }
		fmt.Printf("%-44s %10.0f %10.0f %10.0f %10.0f %7.2fx %7.2fx\n", line, m(0), m(1), m(2), m(3), m(0)/m(2), m(0)/m(3))
	}
	return nil
}

func onChannel(ctx context.Context, b broker, fn func(context.Context, channel) error) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	c, err := b.open(ctx, fmt.Sprint("t", rand.Uint32()))
	if err != nil {
		return err
	}
	return errors.Join(fn(ctx, c), c.drop(ctx), sleep(ctx, 300*time.Millisecond))
}

// noise is printable, and does not compress.
var noise = func() []byte {
	b := make([]byte, 2*dc.MiB)
	for i := range b {
		b[i] = '!' + byte(rand.N(94))
	}
	return b
}()

func values(size, n int) [][]byte {
	all, from := make([][]byte, n), rand.N(dc.MiB)
	for i := range all {
		all[i] = noise[from+i*size:][:size]
	}
	return all
}

func (b *bench) publishing(size, atOnce, producers int) trial {
	line := fmt.Sprintf("publish %d B, %d at once, %d producers, /s", size, atOnce, producers)
	return trial{[]string{line}, func(ctx context.Context, c channel) ([]float64, error) {
		ctx, cancel := context.WithTimeout(ctx, b.time+dc.OpTimeout)
		defer cancel()
		var g errgroup.Group
		var done atomic.Int64
		start := time.Now()
		for range producers {
			g.Go(func() (err error) {
				for ; time.Since(start) < b.time && err == nil; done.Add(int64(atOnce)) {
					err = c.publish(ctx, values(size, atOnce))
				}
				return err
			})
		}
		err := g.Wait()
		return []float64{float64(done.Load()) / time.Since(start).Seconds()}, err
	}}
}

type reading func(ctx context.Context, c channel, got func(n int) bool) error

// latency is from before a publish until a reader that was waiting has the message.
func (b *bench) latency(what string, read reading) trial {
	const messages = latencyMessages
	return trial{[]string{what + ", p50, µs", what + ", p99, µs"}, func(ctx context.Context, c channel) ([]float64, error) {
		came, ended, left := make(chan time.Time, messages), make(chan error, 1), messages
		go func() {
			defer close(came)
			ended <- read(ctx, c, func(int) bool { came <- time.Now(); left--; return left > 0 })
		}()
		var took []float64
		for range messages {
			time.Sleep(latencyApart)
			start := time.Now()
			if err := c.publish(ctx, values(100, 1)); err != nil {
				return nil, err
			}
			took = append(took, float64((<-came).Sub(start).Microseconds()))
		}
		return []float64{middle(took[1:], 0.5), middle(took[1:], 0.99)}, <-ended
	}}
}

func fill(ctx context.Context, c channel, size, messages int) (err error) {
	for ; messages > 0 && err == nil; messages -= batchMessages {
		err = c.publish(ctx, values(size, batchMessages))
	}
	return err
}

// draining reads messages that were just published. It counts from the first that comes.
func draining(line string, messages int, read reading) trial {
	return trial{[]string{line}, func(ctx context.Context, c channel) ([]float64, error) {
		if err := fill(ctx, c, 100, messages); err != nil {
			return nil, err
		}
		var start time.Time
		left, counted := messages, 0
		err := read(ctx, c, func(n int) bool {
			if left -= n; start.IsZero() {
				start, counted = time.Now(), left
			}
			return left > 0
		})
		return []float64{float64(counted) / time.Since(start).Seconds()}, err
	}}
}
