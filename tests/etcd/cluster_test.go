package etcd

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"missingos/tests/internal/localcluster"
)

// timeout is for whatever should happen soon, on a busy machine.
const timeout = 3 * time.Minute

// A cluster is three daemons that listen without TLS, and take anonymous callers for root. Starting one takes seconds,
// so tests without faults share one as subtests.
type cluster struct {
	*localcluster.Cluster
	endpoints []string // of the nodes 1 to 3
}

func start(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{Cluster: localcluster.Start(t, 3, "DC_ETCD_DIR")}
	c.endpoints = c.Listen(t, "etcd", "--no-tls", "--anonymous", "root")
	return c
}

// path returns that of a file of /dc on node 1.
func (c *cluster) path(name string) string { return filepath.Join(c.Mount(1), name) }

// connect returns a client that is closed after the test.
func connect(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	cl, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	must(t, err)
	t.Cleanup(func() { _ = cl.Close() }) // it reports its own cancellation
	return cl
}

func soon(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
