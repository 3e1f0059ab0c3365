package kafka

import (
	"context"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"missingos/tests/internal/localcluster"
)

// timeout is for whatever should happen soon, on a busy machine.
const timeout = 3 * time.Minute

// A cluster is three daemons that listen without TLS, and take anonymous callers for root.
// Starting one takes seconds, so tests without faults share one as subtests.
type cluster struct {
	*localcluster.Cluster
	brokers []string
}

func start(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{Cluster: localcluster.Start(t, 3, "DC_KAFKA_DIR")}
	c.brokers = c.Listen(t, "kafka", "--no-tls", "--anonymous", "root")
	return c
}

// path returns that of a file of /dc on node 1.
func (c *cluster) path(name string) string { return filepath.Join(c.Mount(1), name) }

// client returns a client that is closed after the test.
func (c *cluster) client(t *testing.T, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	base := []kgo.Opt{kgo.SeedBrokers(c.brokers...), kgo.MetadataMinAge(100 * time.Millisecond)}
	cl, err := kgo.NewClient(slices.Concat(base, options)...)
	must(t, err)
	t.Cleanup(cl.Close)
	return cl
}

func soon(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// createTopic takes configs as pairs of a name and a value, and returns Kafka's error.
func createTopic(t *testing.T, cl *kgo.Client, name string, partitions int32, configs ...string) error {
	t.Helper()
	topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: -1}
	for pair := range slices.Chunk(configs, 2) {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: pair[0], Value: &pair[1]})
	}
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, topic)
	response, err := request.RequestWith(soon(t), cl)
	must(t, err)
	return kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
