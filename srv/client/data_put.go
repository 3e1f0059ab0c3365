package client

import (
	"context"
	"errors"
	"io"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	frameBytes = 256*dc.KiB - dc.KiB // with what else a message has, it fits a buffer of 256 KiB
	smallBlock = 64 * dc.KiB         // up to here a stream costs more than the bytes
	chainFrom  = 512 * dc.KiB        // a smaller block is there sooner if it is sent twice, and that costs little
	// A chain that takes unusually long, within these bounds, is passed by.
	chainLeast = 200 * time.Millisecond
	chainMost  = time.Second
)

// A newBlock is one that is being written.
type newBlock struct {
	id   file.BlockID
	ino  file.Ino
	data []byte
	sums file.Sums
	// sync has the first two nodes sync a small block as they take it, which saves two calls. The third does within a second.
	sync   bool
	layout file.Layout
	// disposable is set if no commit will name the block after its placement has failed.
	disposable bool
}

// A delivery is a block on its way to its nodes, once.
type delivery struct {
	*newBlock
	chain   *chain
	syncing []dc.NodeID
	synced  atomic.Int32 // how many of those have said that they did
}

// durableOn tells whether all nodes that were to sync the block have, and are among those that it is known to be on.
func (b *delivery) durableOn(nodes []dc.NodeID) bool {
	named := !slices.ContainsFunc(b.syncing, func(n dc.NodeID) bool { return !slices.Contains(nodes, n) })
	return len(b.syncing) > 0 && named && int(b.synced.Load()) == len(b.syncing)
}

// A chain is two nodes of a block, of which only the head is sent it, and passes it on to the tail (docs/design/blocks.md#transfers). It is only ever a saving: unless the
// head says in time that the tail has the block, the tail is sent it too, and only that can make it a suspect.
type chain struct {
	head, tail dc.NodeID
	stored     chan struct{} // closed when the head has the block
	passed     chan bool     // whether the tail has, once that is known
}

// chainOf makes a chain of the first two other nodes that have not failed lately, or one without nodes.
func (d *Data) chainOf(b *newBlock, nodes []dc.NodeID) *chain {
	if len(b.data) < chainFrom {
		return &chain{}
	}
	good := slices.DeleteFunc(slices.Clone(nodes), func(n dc.NodeID) bool { return d.rank(n) != rankOther || d.suspect.full.has(n) })
	if len(good) < 2 {
		return &chain{}
	}
	return &chain{head: good[0], tail: good[1], stored: make(chan struct{}), passed: make(chan bool, 1)}
}

// deliver gets a block to one node, and tells how that went, once. For the head of a chain it goes on after that.
func (d *Data) deliver(ctx context.Context, n dc.NodeID, b *delivery, tell func(error)) {
	if d.rank(n) == rankSelf {
		tell(d.putOwn(b, file.ReserveOf(ctx)))
		return
	}
	c := b.chain
	if n == c.tail && d.passedOn(c) {
		tell(nil)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	if n == c.tail {
		tell = c.orPassed(ctx, tell)
	}
	q := &dcpb.BlockPutRequest{Block: b.id.Bytes(), Ino: uint64(b.ino), Size: uint32(len(b.data)), Sums: b.sums}
	q.Uncompressed, q.Reserve = b.layout.Uncompressed(), uint32(file.ReserveOf(ctx))
	if len(b.data) <= smallBlock {
		tell(d.putSmall(ctx, n, q, b))
		return
	}
	if n == c.head {
		q.Next = uint64(c.tail)
	}
	began := time.Now()
	s, err := d.put(ctx, n, q, slices.Chunk(b.data, frameBytes))
	if n != c.head {
		tell(finish(s, err))
		return
	}
	if tell(err); err == nil {
		close(c.stored)
		if _, err = s.Recv(); err == nil {
			d.chains.add(time.Since(began))
		}
	}
	c.passed <- err == nil
	_ = finish(s, err)
}

// orPassed gives a tell for the direct send to the tail. If the head says before that ends that the tail has the block after all, that is told instead.
func (c *chain) orPassed(ctx context.Context, tell func(error)) func(error) {
	var once sync.Once
	go func() {
		select {
		case ok := <-c.passed:
			if ok {
				once.Do(func() { tell(nil) })
			}
		case <-ctx.Done():
		}
	}()
	return func(err error) { once.Do(func() { tell(err) }) }
}

func (d *Data) putOwn(b *delivery, r file.Reserve) error {
	if err := d.storeOwn(b.newBlock, r); err != nil || !slices.Contains(b.syncing, d.c.Node()) {
		return err
	}
	err := d.cfg.Store.Sync()
	if err == nil { // its disk may have been lost before the sync
		_, err = d.cfg.Store.Read(b.id, 0, nil)
	}
	if err == nil {
		b.synced.Add(1)
	}
	return err
}

func (d *Data) storeOwn(b *newBlock, r file.Reserve) error {
	store, ok := d.cfg.Store.(interface{ PutBlock(file.BlockPut) error })
	if ok && (b.layout.Uncompressed() || r != file.NoReserve) {
		return store.PutBlock(file.BlockPut{
			Block: b.id, Ino: b.ino, Data: b.data, Sums: b.sums, Uncompressed: b.layout.Uncompressed(), Reserve: r,
		})
	}
	return d.cfg.Store.PutOwn(b.id, b.ino, b.data, b.sums)
}

func (d *Data) putSmall(ctx context.Context, n dc.NodeID, q *dcpb.BlockPutRequest, b *delivery) error {
	return d.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		q.Header, q.Data, q.Sync = h, b.data, slices.Contains(b.syncing, n)
		out, err := dcpb.NewBlockClient(cc).PutSmall(ctx, q)
		if err == nil && out.Synced {
			b.synced.Add(1)
		}
		return err
	})
}

// passedOn waits for the head to say that the tail has the block. Once the head has it, the write has enough and waits no longer than straggle: half of
// that is left for reaching the tail directly.
func (d *Data) passedOn(c *chain) bool {
	late := time.After(d.chains.late(chainLeast, chainMost))
	for stored := c.stored; ; {
		select {
		case ok := <-c.passed:
			return ok
		case <-stored:
			stored, late = nil, time.After(straggle/2)
		case <-late:
			return false
		}
	}
}

// PassBlock sends a block that this node is being sent to another, as its frames come, and returns when that has it. first is the writer's first message.
func (d *Data) PassBlock(ctx context.Context, n dc.NodeID, first *dcpb.BlockPutRequest, frames <-chan []byte) error {
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(ctx, dc.System(d.c.Node())), putTimeout)
	defer cancel()
	q := &dcpb.BlockPutRequest{Block: first.Block, Ino: first.Ino, Size: first.Size, Sums: first.Sums}
	q.Uncompressed, q.Reserve = first.Uncompressed, first.Reserve
	return finish(d.put(ctx, n, q, func(yield func([]byte) bool) {
		for {
			select {
			case frame, ok := <-frames:
				if !ok || !yield(frame) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}))
}

// put sends a block to a node, beginning with q, and returns when that has it. The stream lasts until ctx ends or [finish].
func (d *Data) put(ctx context.Context, n dc.NodeID, q *dcpb.BlockPutRequest, frames iter.Seq[[]byte]) (s dcpb.Block_PutClient, err error) {
	err = d.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		if s, err = dcpb.NewBlockClient(cc).Put(ctx); err != nil {
			return err
		}
		q.Header = h
		for frame := range frames {
			if q.Data = frame; s.Send(q) != nil {
				break // the reason comes with the answer
			}
			q = &dcpb.BlockPutRequest{}
		}
		_ = s.CloseSend() // as above
		if _, err = s.Recv(); errors.Is(err, io.EOF) {
			return dc.Errorf(dc.Internal, "block.put", n.String(), "the node has not answered")
		}
		return err
	})
	return s, err
}

// finish gives err. Without one it awaits the end of the stream, which comes right behind the last answer: cancelling would cost another message.
func finish[T any](s interface{ Recv() (*T, error) }, err error) error {
	if err == nil {
		_, _ = s.Recv()
	}
	return err
}
