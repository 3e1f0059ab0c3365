package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// Each group counts the transactions over several groups that it has applied to a table. If the views of a read have
// the same counts as were known before it began, they show each transaction whole or not at all
// (docs/design/commit.md#reads).

// freeTries is how often a read is tried before it holds transactions back. The first may fail only because the counts
// that this node knows are old.
const freeTries = 2

// errTornRead says that the views of a read may show a part of a transaction.
var errTornRead = errors.New("transactions over several groups did not pause for the read")

type commitCounts map[dc.GroupID]uint64

// A kvCut is one try at reading several groups. Its zero value accepts any views.
type kvCut struct {
	routes  *kvRoutes
	before  commitCounts
	release func()
	seen    commitCounts
}

// atCut repeats read while it returns errTornRead. read reports each view to the cut, and delivers nothing before it
// has checked that. The policy must let the caller read key. A read at a revision needs no cut.
func (k *KV) atCut(
	ctx context.Context, t Descriptor, at dc.Revision, shares []kvShare, key string, read func(*kvCut) error,
) (err error) {
	if at != 0 || len(shares) < 2 {
		return read(&kvCut{})
	}
	for try, began := 0, time.Now(); try <= freeTries || time.Since(began) < dc.OpTimeout; try++ {
		cut := &kvCut{routes: k.routesOf(t), release: func() {}, seen: commitCounts{}}
		if cut.before, err = cut.routes.knownCommits(), nil; try >= freeTries {
			cut.release, err = k.holdAll(ctx, t, shares, key, cut.before)
		}
		if err == nil {
			err = read(cut)
		}
		if try >= freeTries && errors.Is(err, errTornRead) { // a rename may have landed in a group that was held earlier
			maps.Copy(cut.before, cut.seen)
			clear(cut.seen)
			err = read(cut)
		}
		if cut.release(); !errors.Is(err, errTornRead) {
			return err
		}
	}
	return dc.Errorf(dc.Unavailable, "kv.scan", "", "%v; try again", errTornRead)
}

func (c *kvCut) saw(g dc.GroupID, commits uint64) {
	if c.routes != nil {
		c.seen[g] = commits
	}
}

// check is called when all views are taken. If they agree, it ends the holds.
func (c *kvCut) check() error {
	if c.routes == nil {
		return nil
	}
	known := c.routes.knownCommits()
	maps.Copy(known, c.seen)
	c.routes.commits.Store(&known)
	for g, commits := range c.seen {
		if commits != c.before[g] && len(c.seen) > 1 {
			return errTornRead
		}
	}
	c.release()
	return nil
}

// knownCommits returns a copy. A group that is missing has had the count 0 at some time.
func (r *kvRoutes) knownCommits() commitCounts {
	if known := r.commits.Load(); known != nil {
		return maps.Clone(*known)
	}
	return commitCounts{}
}

// holdAll holds a table in the order in which transactions lock groups, and updates counts. release must be called
// after an error too, and may be repeated.
func (k *KV) holdAll(
	ctx context.Context, t Descriptor, shares []kvShare, key string, counts commitCounts,
) (release func(), err error) {
	var groups []dc.GroupID
	for _, s := range shares {
		groups = append(groups, s.group)
	}
	slices.Sort(groups)
	var holders sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	for _, g := range groups {
		held := make(chan error, 2)
		holders.Go(func() {
			held <- k.hold(ctx, t, g, key, func(commits uint64) {
				counts[g] = commits
				held <- nil
			})
		})
		if err = <-held; err != nil {
			break
		}
	}
	return func() { cancel(); holders.Wait() }, err
}

// hold calls held once unless it fails, and returns when the hold has ended.
func (k *KV) hold(ctx context.Context, t Descriptor, g dc.GroupID, key string, held func(commits uint64)) error {
	return k.c.Query(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		stream, err := dcpb.NewKVClient(cc).Hold(ctx, &dcpb.KVHoldRequest{Header: h, Table: t.ID, Key: []byte(key)})
		if err != nil {
			return err
		}
		reply, err := stream.Recv()
		if err == nil {
			held(reply.Commits)
			_, _ = stream.Recv() // why it ends does not matter
		}
		return err
	})
}
