package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"missingos/tests/bench/internal/delayed"
)

// natsConfigVariable makes this program a NATS server. It is linked in because Debian 12's (2.9) is older than sync_interval.
const natsConfigVariable = "DC_BENCH_NATS_CONFIG"

func serveNATS(config string) error {
	opts, err := server.ProcessConfigFile(config)
	if err != nil {
		return err
	}
	s, err := server.NewServer(opts)
	if err != nil {
		return err
	}
	s.Start()
	s.WaitForShutdown()
	return nil
}

// jetStream is three NATS servers on loopback, each named by its address.
type jetStream struct {
	clients []string
	procs   []*exec.Cmd
}

func (j *jetStream) up(dir, syncInterval string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	addresses, err := freeAddresses(6)
	if err != nil {
		return err
	}
	j.clients = addresses[:3]
	for i, route := range addresses[3:] {
		home := filepath.Join(dir, fmt.Sprint("nats-", syncInterval, i))
		config := fmt.Appendf(nil, "server_name: %[1]q\nlisten: %[1]q\njetstream {store_dir: %q, sync_interval: %q}\ncluster {name: bench, listen: %q, routes: [\"nats://%s\"]}\n",
			j.clients[i], home, syncInterval, route, strings.Join(addresses[3:], `", "nats://`))
		c := exec.Command(self)
		c.Env, c.Stderr = append(os.Environ(), natsConfigVariable+"="+home+".conf"), os.Stderr
		if err := errors.Join(os.WriteFile(home+".conf", config, 0o600), c.Start()); err != nil {
			return err
		}
		j.procs = append(j.procs, c)
	}
	return delayed.Add(addresses[3:]...)
}

func (j *jetStream) down() {
	for _, c := range j.procs {
		_ = c.Process.Kill() // its data go anyway
		_ = c.Wait()
	}
}

// open makes a stream, when the servers have found each other, and connects to its leader.
func (j *jetStream) open(ctx context.Context, name string) (_ channel, err error) {
	for range 100 {
		var s *natsStream
		if s, err = connectStream(ctx, j.clients[0], name); err == nil {
			s.js.Conn().Close()
			return connectStream(ctx, s.stream.CachedInfo().Cluster.Leader, name)
		}
		if err := sleep(ctx, 200*time.Millisecond); err != nil {
			return nil, err
		}
	}
	return nil, err
}

func connectStream(ctx context.Context, address, name string) (*natsStream, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // servers that have no leader yet do not answer
	defer cancel()
	conn, err := nats.Connect(address)
	if err != nil {
		return nil, err
	}
	s := &natsStream{name: name}
	if s.js, err = jetstream.New(conn, jetstream.WithPublishAsyncMaxPending(32*batchMessages)); err == nil {
		s.stream, err = s.js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: 3, Storage: jetstream.FileStorage})
	}
	if err != nil {
		conn.Close()
	}
	return s, err
}

type natsStream struct {
	name   string
	js     jetstream.JetStream
	stream jetstream.Stream
}

func (s *natsStream) publish(ctx context.Context, values [][]byte) (err error) {
	if len(values) == 1 {
		_, err := s.js.Publish(ctx, s.name, values[0])
		return err
	}
	acks := make([]jetstream.PubAckFuture, len(values))
	for i, v := range values {
		if acks[i], err = s.js.PublishAsync(s.name, v); err != nil {
			return err
		}
	}
	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case err := <-ack.Err():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (s *natsStream) follow(ctx context.Context, got func(n int) bool) error {
	c, err := s.stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{})
	if err != nil {
		return err
	}
	return pull(ctx, c, batchMessages, func(jetstream.Msg) (bool, error) { return got(1), nil })
}

// consume waits for the confirmation of each atOnce-th acknowledgement.
func (s *natsStream) consume(ctx context.Context, atOnce int, got func(n int) bool) error {
	c, err := s.stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "g", AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: 20_000})
	if err != nil {
		return err
	}
	n := 0
	return pull(ctx, c, atOnce, func(m jetstream.Msg) (bool, error) {
		if n++; n%atOnce == 0 {
			return got(1), m.DoubleAck(ctx)
		}
		return got(1), m.Ack()
	})
}

func pull(ctx context.Context, c jetstream.Consumer, atOnce int, fn func(jetstream.Msg) (bool, error)) error {
	messages, err := c.Messages(jetstream.PullMaxMessages(atOnce))
	if err != nil {
		return err
	}
	defer messages.Stop()
	defer context.AfterFunc(ctx, messages.Stop)()
	for more := true; more && err == nil; {
		var m jetstream.Msg
		if m, err = messages.Next(); err == nil {
			more, err = fn(m)
		}
	}
	return err
}

func (s *natsStream) drop(ctx context.Context) error {
	defer s.js.Conn().Close()
	return s.js.DeleteStream(ctx, s.name)
}
