package client

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// feedSilence is how long a feed may be silent before another node is asked. A leader sends something every 3 s.
const feedSilence = 7 * time.Second

// CheckWatch returns the present revision if the caller may watch a range of keys. The reply has Oldest if a watch
// cannot begin at from, which is 0 for the present.
func (k *KeySpace) CheckWatch(ctx context.Context, key, end []byte, from int64) (*dcpb.LockKeyEventsReply, error) {
	return k.Events(ctx, key, end, from, 0)
}

// Events returns the events of a range of keys from one revision up to the reply's Through, which may be before
// through. It leaves out what the caller may not read. If history no longer reaches back, the reply has Oldest.
func (k *KeySpace) Events(ctx context.Context, key, end []byte, from, through int64) (*dcpb.LockKeyEventsReply, error) {
	call := func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockKeyEventsReply, error) {
		return c.KeyEvents(ctx, &dcpb.LockKeyEventsRequest{
			Header: h, Dir: k.dir, Key: key, RangeEnd: end, From: from, Through: through,
		})
	}
	return lockCall(ctx, k.lock, false, call)
}

// Follow calls fn with the events of all keys after a revision, in order and each once, over changes of leader. If
// history has lost some, fn gets a reply with Oldest, and the next one follows its Through. Follow returns when ctx or
// the caller's rights end.
func (k *KeySpace) Follow(ctx context.Context, after int64, fn func(*dcpb.LockKeyEventsReply)) error {
	c, backoff := k.lock.c, newBackoff()
	for {
		g, err := c.Group(LockGroup)
		if err == nil {
			err = c.Stream(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
				r := &dcpb.LockKeyEventsRequest{Header: h, Dir: k.dir, RangeEnd: []byte{0}, From: after + 1}
				return followOnce(ctx, dcpb.NewLockClient(cc), r, func(page *dcpb.LockKeyEventsReply) {
					c.answered(g)
					backoff.Reset()
					if page.Oldest != 0 {
						page.Through = page.Revision
					}
					after = page.Through
					fn(page)
				})
			})
		}
		if ctx.Err() == nil && err != nil && !retriable(err) && dc.KindOf(err) != dc.Interrupted {
			return err
		}
		if err := c.backOff(ctx, g, &backoff); err != nil {
			return dc.Errorf(dc.KindOf(err), "lock.watch", k.dir, "%w", err)
		}
	}
}

func followOnce(
	ctx context.Context, c dcpb.LockClient, r *dcpb.LockKeyEventsRequest, fn func(*dcpb.LockKeyEventsReply),
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(feedSilence, cancel)
	defer silence.Stop()
	stream, err := c.KeyFeed(ctx, r)
	for err == nil {
		var page *dcpb.LockKeyEventsReply
		if page, err = stream.Recv(); err == nil {
			silence.Reset(feedSilence)
			fn(page)
		}
	}
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case ctx.Err() != nil:
		return dc.Errorf(dc.Unavailable, "lock.watch", r.Dir, "the leader is silent")
	}
	return rpc.FromStatus(err)
}
