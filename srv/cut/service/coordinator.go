package service

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/internal/disksync"
	"missingos/srv/tree"
)

const (
	// retryTime is how long the coordinator tries to make a cut, or to read a page or a block of it.
	retryTime  = time.Minute
	firstRetry = 100 * time.Millisecond
	lastRetry  = 4 * time.Second
	// slowCallTimeout is for calls that wait for a disk.
	slowCallTimeout = 15 * time.Second
	// maxBlockReads is how many blocks are read at a time. More wait.
	maxBlockReads = 16
)

// A BlockReader reads a whole block from one of some nodes, and verifies it. client.Data is one.
type BlockReader interface {
	ReadCopy(ctx context.Context, id file.BlockID, nodes []dc.NodeID, dst []byte) (int, error)
}

// A Coordinator serves the backups that run on its node. The admin socket has checked who calls it.
type Coordinator struct {
	cutpb.UnimplementedBackupServer
	env     *tree.Env
	blocks  BlockReader
	reading chan struct{}

	mu   sync.Mutex
	cuts map[uint64]*openCut
}

// An openCut is a cut that has been made. Its fields do not change.
type openCut struct {
	*cutpb.Cut
	sources    map[dc.GroupID]*source
	nextBlocks [][]byte
}

// NewCoordinator makes a node's Coordinator.
func NewCoordinator(env *tree.Env, blocks BlockReader) *Coordinator {
	return &Coordinator{
		env: env, blocks: blocks, reading: make(chan struct{}, maxBlockReads), cuts: map[uint64]*openCut{},
	}
}

// Register adds the service to the admin socket.
func (c *Coordinator) Register(r grpc.ServiceRegistrar) { cutpb.RegisterBackupServer(r, c) }

// Take implements cutpb.BackupServer. The cut lives as long as this call.
func (c *Coordinator) Take(stream grpc.BidiStreamingServer[cutpb.TakeRequest, cutpb.Cut]) error {
	if c.env.Map().UnfinishedRestore() != "" {
		return dc.Errorf(dc.Busy, "backup", "", "the cluster's restore is unfinished, so a backup would lack blocks; "+
			"run `dcctl backup restore-blocks DEST` first")
	}
	ctx, id := stream.Context(), rand.Uint64()|1
	if err := disksync.Below(dc.WithPrincipal(ctx, dc.System(c.env.Node)), c.env, file.Root); err != nil {
		return err
	}
	defer c.close(context.WithoutCancel(ctx), id)
	cut, err := c.makeCut(ctx, id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.cuts[id] = cut
	c.mu.Unlock()
	c.env.Log.Info("backup cut made", "groups", len(cut.Groups))
	c.giveNextBlocks(context.WithoutCancel(ctx), cut, c.upMembers())
	if err := stream.Send(cut.Cut); err != nil {
		return err
	}
	return c.keep(stream, cut)
}

// keep renews the leases of a cut until its client goes or falls silent.
func (c *Coordinator) keep(stream grpc.BidiStreamingServer[cutpb.TakeRequest, cutpb.Cut], cut *openCut) error {
	ctx, requests := stream.Context(), make(chan *cutpb.TakeRequest)
	go func() { // ends with the stream, and so with this call
		defer close(requests)
		for {
			req, err := stream.Recv()
			if err != nil {
				return
			}
			select {
			case requests <- req:
			case <-ctx.Done():
				return
			}
		}
	}()
	renewal, silence := time.NewTicker(renewEvery), time.NewTimer(leaseTime)
	defer renewal.Stop()
	defer silence.Stop()
	var released []uint64
	for {
		select {
		case req, ok := <-requests:
			if !ok {
				return nil
			}
			silence.Reset(leaseTime)
			for _, g := range req.Release {
				if s := cut.sources[dc.GroupID(g)]; s != nil && !s.released.Swap(true) {
					released = append(released, g)
				}
			}
		case <-renewal.C:
			c.renew(context.WithoutCancel(ctx), cut, released) // a renewal that is given up could arrive after Close
		case <-silence.C:
			return dc.Errorf(dc.Stale, "backup", "", "dcctl has been silent for %v", leaseTime)
		}
	}
}

func (c *Coordinator) renew(ctx context.Context, cut *openCut, released []uint64) {
	var lacking []tree.Member
	req := &cutpb.RenewRequest{Cut: cut.Id, Release: released}
	call := tree.Call{Method: cutpb.Member_Renew_FullMethodName, Request: req, Nodes: holders(c.env)}
	tree.Each(ctx, c.env.Fanout, call, func(n tree.Member, reply *cutpb.RenewReply) {
		if reply.LacksNextBlocks {
			lacking = append(lacking, n)
		}
	})
	if len(lacking) > 0 {
		c.giveNextBlocks(ctx, cut, lacking)
	}
}

// giveNextBlocks lets nodes delete the blocks that were written after the cut. A node that misses it retains too many
// until the next renewal.
func (c *Coordinator) giveNextBlocks(ctx context.Context, cut *openCut, nodes []tree.Member) {
	req := &cutpb.RenewRequest{Cut: cut.Id, NextBlocks: cut.nextBlocks}
	call := tree.Call{Method: cutpb.Member_Renew_FullMethodName, Request: req, Nodes: nodes}
	tree.Gather[cutpb.RenewReply](ctx, c.env.Fanout, call)
}

// close ends the leases of a cut. Those of nodes that do not answer expire.
func (c *Coordinator) close(ctx context.Context, id uint64) {
	c.mu.Lock()
	delete(c.cuts, id)
	c.mu.Unlock()
	call := tree.Call{Method: cutpb.Member_Close_FullMethodName, Request: &cutpb.CutRequest{Cut: id}}
	call.Nodes = holders(c.env)
	tree.Gather[cutpb.Empty](ctx, c.env.Fanout, call)
}

// holders lists the nodes that take part in a backup. Workers hold nothing, and must not be believed.
func holders(env *tree.Env) []tree.Member {
	return slices.DeleteFunc(slices.Clone(env.Fanout.Members()), func(n tree.Member) bool { return n.Worker })
}

// upMembers lists the members that are not known to be down. This node is always among them.
func (c *Coordinator) upMembers() []tree.Member {
	return slices.DeleteFunc(holders(c.env), func(n tree.Member) bool { return n.Down })
}

// persist calls attempt until it succeeds or says that its error is final, for retryTime at most.
func persist(ctx context.Context, attempt func() (final bool, err error)) error {
	deadline := time.Now().Add(retryTime)
	backoff := retry.Backoff{First: firstRetry, Max: lastRetry, Jitter: retry.Below}
	for {
		final, err := attempt()
		if err == nil || final || time.Now().After(deadline) || !backoff.Wait(ctx) {
			return err
		}
	}
}
