package extract

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/restorepb"
	"missingos/srv/dc/retry"
	"missingos/srv/rpc"
)

const (
	maxPuts    = 4
	putBytes   = 4 * dc.MiB // a Put ends with the block that reaches this
	pieceBytes = dc.MiB
	// maxIdleRounds is how often the blocks are gone through without progress before the run fails.
	maxIdleRounds  = 5
	idleRoundPause = time.Second
)

var errGroupsChanging = errors.New("the data groups keep changing; try again")

// A BlocksResult tells what [Blocks] has done.
type BlocksResult struct {
	Blocks int64 `json:"blocks"` // that this run has stored
	Bytes  int64 `json:"bytes"`
	Lost   int64 `json:"lost_blocks,omitzero"` // that were given up
}

// A census is the outcome of a walk through all block rows.
type census struct {
	absent, absentBytes int64
	// finished says that no row names the backup any more.
	finished bool
}

// A blockCopy is one run of [Blocks].
type blockCopy struct {
	backup        *backup.Backup
	daemon        restorepb.BlocksClient
	blocks, bytes atomic.Int64
}

// Blocks finishes a restore that has left the blocks in the backup. It stores one copy of each block that no node has,
// and when all are back releases them for ordinary replication. With checkSpace it does not begin unless they fit.
func Blocks(
	ctx context.Context, b *backup.Backup, daemon restorepb.BlocksClient, checkSpace bool, phase Phase,
) (BlocksResult, error) {
	c := &blockCopy{backup: b, daemon: daemon}
	for idle, before := 0, int64(-1); ; {
		phase("counting blocks")
		now, err := walkAll(ctx, daemon, restorepb.WalkRequest_LIST)
		if err == nil && now.absent == 0 {
			now, err = walkAll(ctx, daemon, restorepb.WalkRequest_RELEASE)
		}
		if err == nil && now.finished {
			_, err = call(ctx, daemon.End, &restorepb.Empty{})
			return BlocksResult{Blocks: c.blocks.Load(), Bytes: c.bytes.Load()}, err
		}
		if err == nil && checkSpace && before < 0 {
			err = c.checkSpace(ctx, now.absentBytes)
		}
		if err == nil && before >= 0 && now.absent >= before {
			if idle++; idle == maxIdleRounds && now.absent == 0 {
				err = errGroupsChanging
			} else if idle == maxIdleRounds {
				err = fmt.Errorf("%d blocks do not stay on the nodes; see `dcctl doctor`", now.absent)
			}
			retry.Sleep(ctx, idleRoundPause)
		}
		if before = now.absent; err == nil && now.absent > 0 {
			progress := phase("restoring blocks")
			progress.Total.Store(now.absentBytes)
			err = c.copyAbsent(ctx, progress)
		}
		if err != nil {
			return BlocksResult{}, err
		}
	}
}

// GiveUp ends such a restore without the blocks that no node has.
func GiveUp(ctx context.Context, daemon restorepb.BlocksClient) (result BlocksResult, _ error) {
	for range maxIdleRounds {
		now, err := walkAll(ctx, daemon, restorepb.WalkRequest_GIVE_UP)
		if result.Lost = max(result.Lost, now.absent); err == nil && now.finished {
			_, err = call(ctx, daemon.End, &restorepb.Empty{})
		}
		if err != nil || now.finished {
			return result, err
		}
		retry.Sleep(ctx, idleRoundPause)
	}
	return result, errGroupsChanging
}

// A walk yields the pages of the block rows.
type walk struct {
	daemon restorepb.BlocksClient
	action restorepb.WalkRequest_Action
	page   *restorepb.WalkReply
}

func (w *walk) ended() bool { return w.page != nil && len(w.page.Next) == 0 }

func (w *walk) next(ctx context.Context) error {
	page, err := call(ctx, w.daemon.Walk, &restorepb.WalkRequest{After: w.page.GetNext(), Action: w.action})
	if err == nil {
		w.page = page
	}
	return err
}

// walkAll does not call a walk finished during which a slot has moved: its rows may have been seen in neither group.
func walkAll(ctx context.Context, daemon restorepb.BlocksClient, action restorepb.WalkRequest_Action) (census, error) {
	w, c := &walk{daemon: daemon, action: action}, census{finished: true}
	for !w.ended() {
		before := w.page
		if err := w.next(ctx); err != nil {
			return census{}, err
		}
		moved := before != nil && before.SlotsReleased != w.page.SlotsReleased
		c.finished = c.finished && w.page.Unreleased == 0 && !moved
		for _, b := range w.page.Absent {
			c.absent, c.absentBytes = c.absent+1, c.absentBytes+int64(b.Size)
		}
	}
	return c, nil
}

func (c *blockCopy) checkSpace(ctx context.Context, needed int64) error {
	space, err := call(ctx, c.daemon.Space, &restorepb.Empty{})
	if err == nil && space.FreeBytes < needed {
		return dc.Errorf(dc.NoSpace, "", "", "the blocks need up to %d MiB, but the nodes have %d MiB for them; "+
			"add nodes, or give --no-space-check if the files compress well", needed/dc.MiB+1, space.FreeBytes/dc.MiB)
	}
	return err
}

// An absentBlock is one with its content.
type absentBlock struct {
	*restorepb.Block
	data []byte
}

// copyAbsent merges the absent blocks with the backup's index. It goes on after damage in the backup, and reports that
// at the end.
func (c *blockCopy) copyAbsent(ctx context.Context, progress *backup.Progress) error {
	puts, running := errgroup.WithContext(ctx)
	puts.SetLimit(maxPuts)
	var unsent []absentBlock
	var unsentBytes int64
	send := func() {
		blocks, size := unsent, unsentBytes
		unsent, unsentBytes = nil, 0
		puts.Go(func() error {
			defer progress.Done.Add(size)
			c.blocks.Add(int64(len(blocks)))
			c.bytes.Add(size)
			return c.put(running, blocks)
		})
	}
	wanted := &wantedBlocks{walk: walk{daemon: c.daemon}}
	var damage error
	err := c.backup.SomeBlocks(running,
		func(id file.BlockID, size int) (bool, error) { return wanted.includes(running, id, size) },
		func(id file.BlockID, data []byte) error {
			unsent = append(unsent, absentBlock{wanted.take(id), bytes.Clone(data)})
			if unsentBytes += int64(len(data)); unsentBytes >= putBytes || len(unsent) == file.MaxFetch {
				send()
			}
			return running.Err()
		},
		func(err error) error { damage = cmp.Or(damage, err); return nil })
	if err == nil && len(unsent) > 0 {
		send()
	}
	if err = cmp.Or(puts.Wait(), err); err == nil {
		_, err = wanted.includes(ctx, file.BlockID{}, endOfIndex)
	}
	if wanted.lacking > 0 {
		damage = cmp.Or(damage, fmt.Errorf("backup %s lacks %d of the blocks", c.backup.ID, wanted.lacking))
	}
	if err == nil && damage != nil {
		return fmt.Errorf("%w; all other blocks are back. Try another backup with --backup, or use --give-up", damage)
	}
	return err
}

func (c *blockCopy) put(ctx context.Context, blocks []absentBlock) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	stream, err := c.daemon.Put(ctx)
	for _, b := range blocks {
		head := b.Block
		for piece := range slices.Chunk(b.data, pieceBytes) {
			if err == nil {
				err, head = stream.Send(&restorepb.BlockPiece{Block: head, Data: piece}), nil
			}
		}
	}
	if err == nil || err == io.EOF {
		_, err = stream.CloseAndRecv()
	}
	return rpc.FromStatus(err)
}
