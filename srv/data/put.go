package data

import (
	"cmp"
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/block"
)

// maxFrames is how many frames may wait to be passed on: more than a writer cuts a block into.
const maxFrames = 64

type putStream = grpc.BidiStreamingServer[dcpb.BlockPutRequest, dcpb.BlockPutReply]

// Put receives one block, verifies and stores it, and answers. If the writer names a next node, it passes the block on while it comes, and answers again
// when that node has it. Why it has not is not told: the writer then sends it there itself, and sees.
func (b *Blocks) Put(stream putStream) error {
	var p passing
	defer p.end()
	if err := b.receive(stream, &p); err != nil {
		return err
	}
	if err := stream.Send(&dcpb.BlockPutReply{}); err != nil || !p.arrived() {
		return err
	}
	return stream.Send(&dcpb.BlockPutReply{})
}

// PutSmall verifies and stores a block that has come whole, and syncs it if asked to.
func (b *Blocks) PutSmall(_ context.Context, q *dcpb.BlockPutRequest) (*dcpb.BlockPutReply, error) {
	id, err := file.ParseBlockID(q.Block)
	if err != nil {
		return nil, err
	}
	if len(q.Data) != int(q.Size) {
		return nil, dc.Errorf(dc.Invalid, "block.put", id.String(), "received %d bytes, but %d were announced",
			len(q.Data), q.Size)
	}
	err = b.store.PutBlock(file.BlockPut{
		Block: id, Ino: file.Ino(q.Ino), Data: q.Data, Sums: q.Sums, Verify: true, Uncompressed: q.Uncompressed,
		Reserve: file.Reserve(q.Reserve),
	})
	if err == nil && q.Sync {
		err = cmp.Or(b.store.Sync(), b.stillHere(id))
	}
	return &dcpb.BlockPutReply{Synced: q.Sync}, err
}

// receive takes one of b.puts for as long as this node is at work, not while it waits for the next: two nodes could
// wait for each other.
func (b *Blocks) receive(stream putStream, p *passing) error {
	const op = "block.put"
	select {
	case b.puts <- struct{}{}:
		defer func() { <-b.puts }()
	case <-stream.Context().Done():
		return dc.Errorf(dc.Unavailable, op, "", "the node is receiving %d blocks already: %w",
			cap(b.puts), stream.Context().Err())
	}
	first, err := stream.Recv()
	if err != nil {
		return dc.Wrap(err, op, "")
	}
	id, err := file.ParseBlockID(first.Block)
	if err != nil {
		return err
	}
	if first.Size == 0 || first.Size > dc.MaxBlockBytes {
		return dc.Errorf(dc.Invalid, op, id.String(), "invalid block size of %d bytes: it must be 1 to %d",
			first.Size, dc.MaxBlockBytes)
	}
	b.pass(stream.Context(), first, p)
	buf := block.Borrow(int(first.Size))
	defer block.GiveBack(buf)
	data := *buf
	if err := readFrames(stream, first, data, p); err != nil {
		return dc.Wrap(err, op, id.String())
	}
	return b.store.PutBlock(file.BlockPut{
		Block: id, Ino: file.Ino(first.Ino), Data: data, Sums: first.Sums, Verify: len(first.Sums) > 0,
		Uncompressed: first.Uncompressed, Reserve: file.Reserve(first.Reserve),
	})
}

// readFrames fills data, all of it, with the frames of q and the messages that follow, and hands each to p.
func readFrames(stream putStream, q *dcpb.BlockPutRequest, data []byte, p *passing) (err error) {
	defer p.last()
	got := 0
	for ; err == nil; q, err = stream.Recv() {
		if got+len(q.Data) > len(data) {
			return dc.Errorf(dc.Invalid, "", "", "more data than the %d bytes announced", len(data))
		}
		p.add(q.Data)
		got += copy(data[got:], q.Data)
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	if got != len(data) {
		return dc.Errorf(dc.Invalid, "", "", "received %d bytes, but %d were announced", got, len(data))
	}
	return nil
}

// A passing is a block on its way to the next node, which never holds this one up. The zero value passes nothing.
type passing struct {
	frames chan []byte
	stop   context.CancelFunc
	done   chan struct{}
	err    error // set before done is closed
}

// pass begins p, if the writer asks for that and not too many are under way.
func (b *Blocks) pass(ctx context.Context, first *dcpb.BlockPutRequest, p *passing) {
	if first.Next == 0 || b.peers == nil {
		return
	}
	select {
	case b.passes <- struct{}{}:
	default:
		return
	}
	ctx, p.stop = context.WithCancel(ctx)
	p.frames, p.done = make(chan []byte, maxFrames), make(chan struct{})
	go func() {
		defer close(p.done)
		defer func() { <-b.passes }()
		p.err = b.peers.PassBlock(ctx, dc.NodeID(first.Next), first, p.frames)
	}()
}

func (p *passing) add(frame []byte) {
	if p.frames == nil {
		return
	}
	select {
	case p.frames <- frame:
	default: // without this one the block is too short for the next node to take
		p.stop()
	}
}

// last says that no more frames come.
func (p *passing) last() {
	if p.frames != nil {
		close(p.frames)
	}
}

// arrived waits for the next node, as long as the writer does, and tells whether it has the block.
func (p *passing) arrived() bool {
	if p.done == nil {
		return false
	}
	<-p.done
	return p.err == nil
}

// end gives up what is left to do.
func (p *passing) end() {
	if p.done != nil {
		p.stop()
		<-p.done
	}
}
