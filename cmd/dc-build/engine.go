package main

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/containerd/v2/core/snapshots"
	"github.com/containerd/containerd/v2/plugins/snapshots/overlay"
	"github.com/moby/buildkit/client"
	"github.com/moby/buildkit/cmd/buildkitd/config"
	"github.com/moby/buildkit/executor/oci"
	"github.com/moby/buildkit/frontend"
	dockerfile "github.com/moby/buildkit/frontend/dockerfile/builder"
	"github.com/moby/buildkit/frontend/gateway/forwarder"
	"github.com/moby/buildkit/session"
	"github.com/moby/buildkit/solver"
	"github.com/moby/buildkit/solver/llbsolver"
	"github.com/moby/buildkit/solver/llbsolver/history"
	"github.com/moby/buildkit/solver/pb"
	srctypes "github.com/moby/buildkit/source/types"
	"github.com/moby/buildkit/util/db/boltutil"
	"github.com/moby/buildkit/util/entitlements"
	"github.com/moby/buildkit/util/network/netproviders"
	"github.com/moby/buildkit/worker"
	"github.com/moby/buildkit/worker/base"
	"github.com/moby/buildkit/worker/runc"
	"golang.org/x/sync/semaphore"

	"missingos/srv/dc/buildjob"
)

const (
	snapshotter  = "overlayfs"
	frontendName = "dockerfile.v0"
	// releaseTimeout is the wait for BuildKit to let go of a build's records. One that it keeps is removed later.
	releaseTimeout = 2 * time.Second
)

// An engine is the parts of BuildKit's daemon that one build needs.
type engine struct {
	worker   *watchedWorker
	sessions *session.Manager
	solver   *llbsolver.Solver
	keys     solver.CacheManager
	keyStore *keyStore
}

// openEngine leaves its files open after a failure. The process then ends, or removes them.
func openEngine(serial bool) (e *engine, err error) {
	e = &engine{worker: &watchedWorker{}}
	if e.worker.Worker, err = openWorker(serial); err != nil {
		return nil, err
	}
	workers := &worker.Controller{}
	if err := workers.Add(e.worker); err != nil {
		return nil, err
	}
	if e.sessions, err = session.NewManager(); err != nil {
		return nil, err
	}
	if e.keyStore, err = openKeyStore(); err != nil {
		return nil, err
	}
	e.keys = solver.NewCacheManager(context.Background(), "local", e.keyStore, worker.NewCacheResultStorage(workers))
	builds, err := e.emptyHistory()
	if err != nil {
		return nil, err
	}
	e.solver, err = llbsolver.New(llbsolver.Opt{
		WorkerController: workers, CacheManager: e.keys, SessionManager: e.sessions, HistoryQueue: builds,
		Entitlements: []string{string(entitlements.EntitlementNetworkHost)}, // which is the task's network
		Frontends: map[string]frontend.Frontend{
			frontendName: forwarder.NewGatewayForwarder(workers.Infos(), dockerfile.Build),
		},
	})
	return e, err
}

// A watchedWorker notes whether a build uses a URL. BuildKit resolves every step, also one that is cached.
type watchedWorker struct {
	*base.Worker
	downloads atomic.Bool
}

func (w *watchedWorker) ResolveOp(
	v solver.Vertex, bridge frontend.FrontendLLBBridge, sessions *session.Manager, proxy worker.ProxyOpt,
) (solver.Op, error) {
	op, _ := v.Sys().(*pb.Op)
	switch scheme, _, _ := strings.Cut(op.GetSource().GetIdentifier(), "://"); scheme {
	case "", srctypes.LocalScheme, srctypes.DockerImageScheme:
	default:
		w.downloads.Store(true)
	}
	return w.Worker.ResolveOp(v, bridge, sessions, proxy)
}

func openWorker(serial bool) (*base.Worker, error) {
	if err := linkSelf(runtimeWrapper); err != nil {
		return nil, err
	}
	if err := mount("tmpfs", executorDir); err != nil {
		return nil, err
	}
	layers := runc.SnapshotterFactory{
		Name: snapshotter, New: func(root string) (snapshots.Snapshotter, error) { return overlay.NewSnapshotter(root) },
	}
	const rootless = true // a task cannot make cgroups
	options, err := runc.NewWorkerOpt(stateDir, layers, rootless, oci.ProcessSandbox, nil, nil,
		netproviders.Opt{Mode: "host"}, nil, runtimeWrapper, "", false, nil, "", "", nil)
	if err != nil {
		return nil, err
	}
	options.RegistryHosts = storeHost
	if serial {
		options.ParallelismSem = semaphore.NewWeighted(1)
	}
	return base.NewWorker(context.Background(), options)
}

var storeClient = &http.Client{Transport: &http.Transport{
	DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", buildjob.Registry)
	},
}}

// storeHost sends the requests for every registry to the user's store.
func storeHost(host string) ([]docker.RegistryHost, error) {
	return []docker.RegistryHost{{
		Client: storeClient, Scheme: "http", Host: "store", Path: "/v2/" + host,
		Capabilities: docker.HostCapabilityResolve | docker.HostCapabilityPull | docker.HostCapabilityPush,
	}}, nil
}

// emptyHistory records no build. The solver needs one all the same.
func (e *engine) emptyHistory() (*history.Queue, error) {
	dir, err := os.MkdirTemp(memoryDir, "history")
	if err != nil {
		return nil, err
	}
	db, err := boltutil.Open(dir+"/db", 0o600, nil)
	if err != nil {
		return nil, err
	}
	return history.NewQueue(history.QueueOpt{
		DB: db, LeaseManager: e.worker.LeaseManager(), ContentStore: e.worker.ContentStore(),
		CleanConfig: &config.HistoryConfig{MaxEntries: new(int64)}, GarbageCollect: e.worker.GarbageCollect,
	})
}

// awaitRelease follows a build. BuildKit releases its records in the background, and prunes none that is in use.
func (e *engine) awaitRelease(ctx context.Context) error {
	for began := time.Now(); time.Since(began) < releaseTimeout; time.Sleep(5 * time.Millisecond) {
		inUse, err := e.worker.DiskUsage(ctx, client.DiskUsageInfo{Filter: []string{"inuse"}})
		if err != nil || len(inUse) == 0 {
			return err
		}
	}
	return nil
}

func (e *engine) close() error {
	return errors.Join(e.solver.Close(), e.worker.Close(), e.keyStore.Close())
}
