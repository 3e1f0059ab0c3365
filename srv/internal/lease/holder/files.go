package holder

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	leaseBackoff = 100 * time.Millisecond
	leaseRefused = 10 * time.Second // how long a cluster that grants nothing is left alone
)

// A Mount is who uses the leases of a data group. No method is called under a lock of the [Cache].
type Mount interface {
	// Heard takes in a message of the leader, after the cache has. If that is a revocation, it ends all that was
	// promised under the revoked leases, and returns the acknowledgement.
	Heard(m *dcpb.DataLeasesReply) (ack *dcpb.DataLeasesRequest)
	// Ended ends all that was promised under the group's leases. broke says that a connection has broken.
	Ended(broke bool)
	// IsOpen tells whether the node has a file open. It must not block.
	IsOpen(ino file.Ino) bool
	// ClaimHolder returns who is told when claims are recalled, or nil.
	ClaimHolder() file.ClaimHolder
}

// FilesConfig says whose leases a [Files] keeps.
type FilesConfig struct {
	Node          dc.NodeID
	Session       uint64
	Clock         func() time.Duration // leaseclock.Now; tests have others
	Apart         func(file.Ino) bool  // tells an inode that is another group's, or delegated to this node
	Stream, Query Leader
	Mount         Mount
}

// Files has this node's leases and claims of a data group, and a connection to its leader while they are in use.
type Files struct {
	Cache *Cache

	cfg    FilesConfig
	claims groupClaims
	ctx    context.Context
	stop   context.CancelFunc
	kick   chan struct{} // there is use for a connection, or for a renewal
	start  sync.Once
	done   sync.WaitGroup

	// Of run, and of Close after that.
	last  uint64    // the latest connection
	broke time.Time // when it ended, if its leases were in use then
}

// NewFiles makes the leases of a group. It connects when the cache is first asked. The caller must close the result.
func NewFiles(cfg FilesConfig) *Files {
	k := &Files{cfg: cfg, kick: make(chan struct{}, 1)}
	k.ctx, k.stop = context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(cfg.Node)))
	k.Cache = newCache(cfg.Clock, k.want, cfg.Apart)
	return k
}

// Close gives all leases and claims back. It waits a fraction of a second for the leader.
func (k *Files) Close() {
	k.start.Do(func() {}) // nothing starts from now on
	k.stop()
	k.done.Wait()
	k.Cache.disconnect()
	k.farewell()
}

// want is called when something could have been answered from memory under a lease.
func (k *Files) want() {
	k.start.Do(func() { k.done.Go(k.run) })
	chans.Wake(k.kick)
}

// run connects whenever there is use for it.
func (k *Files) run() {
	for {
		if k.awaited() {
			chans.Wake(k.kick)
		}
		select {
		case <-k.ctx.Done():
			return
		case <-k.kick:
		}
		err := k.cfg.Stream(k.ctx, k.connection)
		wait := leaseBackoff
		if time.Since(k.broke) < 2*leaseBackoff { // a new leader is probably about to begin
			wait = leaseBackoff / 5
		}
		if dc.KindOf(err) == dc.Unsupported {
			wait = leaseRefused
		}
		if !retry.Sleep(k.ctx, retry.Around(wait)) {
			return
		}
	}
}

// connection runs one connection until it breaks.
func (k *Files) connection(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
	last := k.last
	defer func() { // before Stream tries again: the leader waits for no lease of a connection that is replaced
		k.Cache.disconnect()
		k.cfg.Mount.Ended(k.last != last && k.ctx.Err() == nil)
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	k.claimLeased(ctx)
	hello := &dcpb.DataLeasesRequest{Header: h, Session: k.cfg.Session, Replaces: k.last}
	stream, err := openLeaseStream(ctx, cancel, dcpb.NewDataClient(cc).Leases, hello, k.Cache)
	if err != nil {
		return err
	}
	follows := k.awaited()
	k.last = stream.id
	defer k.noteBreak()
	c := &leaseConnection{group: k, leaseStream: stream}
	var renewing sync.WaitGroup
	renewing.Go(func() {
		defer cancel()
		c.renew(ctx, k.kick, func() *dcpb.DataLeasesRequest {
			return &dcpb.DataLeasesRequest{Released: k.releaseIdleClaims()}
		})
	})
	if follows {
		renewing.Go(func() { c.reclaim(ctx) })
	}
	defer renewing.Wait()
	defer cancel()
	return c.hear(k.ctx)
}

// A leaseConnection is one connection that the leader has taken.
type leaseConnection struct {
	group *Files
	*leaseStream
}

// hear takes in what the leader says until the stream ends.
func (c *leaseConnection) hear(ctx context.Context) error {
	for {
		m, err := c.receive()
		if err != nil {
			return err
		}
		c.recalled(ctx, m.Recalled)
		if ack := c.group.cfg.Mount.Heard(m); ack != nil {
			if err := c.send(ack); err != nil {
				return err
			}
		}
	}
}
