package stash

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

const (
	// A member that has answered within trustFor is asked at once. Any other must first answer within probeTimeout,
	// because an append cannot be repeated.
	trustFor     = time.Second
	probeTimeout = 2 * time.Second
	retryPause   = 100 * time.Millisecond
)

// A Client is a worker's way to its files. It keeps to one member until that fails. It is safe for concurrent use.
type Client struct {
	client  *client.Client
	members func() []dc.NodeID

	mu       sync.Mutex
	member   dc.NodeID // that has answered last
	answered time.Time
}

var _ Files = (*Client)(nil)

// NewClient makes a Client. members lists the full members to choose from.
func NewClient(c *client.Client, members func() []dc.NodeID) *Client {
	return &Client{client: c, members: members}
}

// Stat returns only the size.
func (c *Client) Stat(ctx context.Context, path string) (file.Attr, error) {
	reply, err := c.do(ctx, &dcpb.StashRequest{Op: dcpb.StashOp_STASH_OP_STAT, Path: path})
	return file.Attr{Size: reply.GetAttr().GetSize()}, err
}

// List returns names and sizes.
func (c *Client) List(ctx context.Context, dir string) (entries []file.Entry, err error) {
	reply, err := c.do(ctx, &dcpb.StashRequest{Op: dcpb.StashOp_STASH_OP_LIST, Path: dir})
	for _, e := range reply.GetEntries() {
		entries = append(entries, file.Entry{Name: string(e.Name), Attr: file.Attr{Size: e.Attr.GetSize()}})
	}
	return entries, err
}

// ReadAt is short only at the end of the file.
func (c *Client) ReadAt(ctx context.Context, path string, p []byte, off int64) (n int, err error) {
	for n < len(p) {
		size := min(len(p)-n, dc.MaxBlockBytes)
		reply, err := c.do(ctx,
			&dcpb.StashRequest{Op: dcpb.StashOp_STASH_OP_READ, Path: path, Off: off + int64(n), Len: uint32(size)})
		if n += copy(p[n:], reply.GetData()); err != nil || len(reply.Data) < size {
			return n, err
		}
	}
	return n, nil
}

// WriteAt returns when the bytes are durable.
func (c *Client) WriteAt(ctx context.Context, path string, p []byte, off int64) error {
	_, err := c.do(ctx, &dcpb.StashRequest{Op: dcpb.StashOp_STASH_OP_WRITE, Path: path, Off: off, Data: p})
	return err
}

// Append adds to a job's log, at most once. The member decides how much of the log is kept.
func (c *Client) Append(ctx context.Context, path string, p []byte, _ int64) error {
	_, err := c.do(ctx, &dcpb.StashRequest{Op: dcpb.StashOp_STASH_OP_APPEND, Path: path, Data: p})
	return err
}

// Remove removes a file if it is there.
func (c *Client) Remove(ctx context.Context, path string) error {
	_, err := c.do(ctx, &dcpb.StashRequest{Op: dcpb.StashOp_STASH_OP_REMOVE, Path: path})
	return err
}

// do asks the members in turn, for dc.OpTimeout at most.
func (c *Client) do(ctx context.Context, req *dcpb.StashRequest) (reply *dcpb.StashReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	c.mu.Lock()
	member, trusted := c.member, time.Since(c.answered) < trustFor
	c.mu.Unlock()
	for turn := int(c.client.Node()); ; turn++ {
		if trusted || member != 0 && c.answers(ctx, member) {
			reply, err = c.ask(ctx, member, req)
			if !errors.Is(err, dc.Unavailable) || req.Op == dcpb.StashOp_STASH_OP_APPEND {
				return reply, err
			}
		}
		if !retry.Sleep(ctx, retryPause) {
			return nil, dc.Errorf(dc.KindOf(ctx.Err()), "stash", req.Path, "no full member has answered: %v",
				cmp.Or(err, ctx.Err()))
		}
		if members := c.members(); len(members) > 0 {
			member = members[turn%len(members)]
		}
		trusted = false
	}
}

func (c *Client) answers(ctx context.Context, member dc.NodeID) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := c.ask(dc.WithPrincipal(ctx, dc.System(c.client.Node())), member, &dcpb.StashRequest{})
	return err == nil
}

func (c *Client) ask(
	ctx context.Context, member dc.NodeID, req *dcpb.StashRequest,
) (reply *dcpb.StashReply, err error) {
	call := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		req.Header = h
		reply, err = dcpb.NewStashClient(cc).Do(ctx, req)
		return err
	}
	err = c.client.OnNode(ctx, member, call)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.member, c.answered = member, time.Now()
	} else if errors.Is(err, dc.Unavailable) && c.member == member {
		c.member, c.answered = 0, time.Time{}
	}
	return reply, err
}
