package topic

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/topic"
)

const (
	// wholeBytes is the largest command that is proposed as it is. The rest is for its quotas and its envelope.
	wholeBytes = dc.MaxCommandBytes - 32*dc.KiB
	stageBytes = dc.MiB
)

// stage sends the operation of c ahead in pieces if it is too large for a command, and has c name those instead. The
// caller proposes c and then calls done. One operation is staged at a time: under load each then ends within its
// timeout, and small commands wait behind few pieces.
func (t *term) stage(ctx context.Context, c *command.TopicCommand) (done func(), _ error) {
	if proto.Size(c) <= wholeBytes || t.cfg.Formats.Check(dc.Format016) != nil {
		return func() {}, nil
	}
	busy := func() error {
		return dc.Errorf(dc.Unavailable, "", "", "other large messages have kept group %s busy", t.replica.Group())
	}
	if c.GetPublish() != nil {
		if t.publishing.Acquire(ctx, 1) != nil {
			return nil, busy()
		}
		defer t.publishing.Release(1)
	}
	if t.staging.Acquire(ctx, 1) != nil {
		return nil, busy()
	}
	done = func() {
		t.staging.Release(1)
		t.unstaging.ring()
	}
	whole, err := proto.Marshal(&command.TopicCommand{Op: c.Op})
	if err != nil {
		done()
		return nil, dc.Errorf(dc.Invalid, "", "", "encode: %w", err)
	}
	staged := &command.TopicStaged{Id: rand.Uint64()}
	var sending errgroup.Group
	for data := range slices.Chunk(whole, stageBytes) {
		piece := &command.TopicStage{Id: staged.Id, Index: staged.Pieces, Data: data}
		sending.Go(func() error { return t.proposePiece(ctx, piece) })
		staged.Pieces++
	}
	if err := sending.Wait(); err != nil {
		done()
		return nil, err
	}
	c.Op = &command.TopicCommand_Staged{Staged: staged}
	return done, nil
}

func (t *term) proposePiece(ctx context.Context, piece *command.TopicStage) error {
	_, err := t.propose(ctx, dc.RequestID{}, &command.TopicCommand{Op: &command.TopicCommand_Stage{Stage: piece}})
	return err
}

// unstage removes the pieces of an operation that was refused, repeated or given up.
func (t *term) unstage(ctx context.Context) (time.Duration, error) {
	if !t.staging.TryAcquire(1) { // its holder will ring
		return never, nil
	}
	defer t.staging.Release(1)
	var left bool
	err := t.replica.Local(func(rd storage.Reader) error {
		left = topic.HasStaged(rd)
		return nil
	})
	if err != nil || !left {
		return never, err
	}
	return never, t.proposePiece(replica.Freeing(ctx), &command.TopicStage{})
}
