package client

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// Space tells what the files take and how much more there is room for, three times over on different nodes. Groups and stores are asked every few seconds
// at most. A store that does not answer soon counts nothing, and a group what it last told this node. It fails only when ctx ends.
func (d *Data) Space(ctx context.Context) (file.Space, error) {
	d.suspect.mu.Lock()
	space, fresh := d.suspect.space, time.Since(d.suspect.at) < spaceFreshFor
	d.suspect.mu.Unlock()
	if fresh {
		return space, nil
	}
	free := make(chan int64, 1)
	go func() { free <- d.freeBytes(ctx) }() // a node that hangs is waited for once, not as a leader and again as a store
	space = d.usage(ctx)
	space.Free = <-free
	if err := ctx.Err(); err != nil {
		return file.Space{}, dc.Wrap(err, "statfs", "")
	}
	space.Total = space.Used + space.Free
	d.suspect.mu.Lock()
	d.suspect.space, d.suspect.at = space, time.Now()
	d.suspect.mu.Unlock()
	return space, nil
}

// usage adds up what the groups hold.
func (d *Data) usage(ctx context.Context) (sum file.Space) {
	var silent atomic.Int32
	_ = d.eachKnown(func(g *dataGroup) error {
		attempt, cancel := context.WithTimeout(ctx, spaceTimeout)
		defer cancel()
		if _, err := g.state(attempt, false); err != nil {
			silent.Add(1)
		}
		return nil
	})
	sum.Groups, sum.Silent = d.places.count(), int(silent.Load())
	for i := range sum.Groups {
		sum.Used += d.groups[i].used.Load()
		sum.Inodes += d.groups[i].inodes.Load()
	}
	return sum
}

const maxSpaceAsked = 32 // nodes; of more, a sample is asked

// spaceSample chooses the same nodes each time, so that statfs does not connect to every node in turn. They are not
// this node's peers, which fill faster than the others when it writes much.
func (d *Data) spaceSample(nodes []dc.NodeID) []dc.NodeID {
	if len(nodes) <= maxSpaceAsked {
		return nodes
	}
	return byAffinity(d.c.Node(), nodes)[len(nodes)-maxSpaceAsked:]
}

func (d *Data) freeBytes(ctx context.Context) int64 {
	nodes := d.nodes()
	asked := d.spaceSample(nodes)
	answers := make(chan int64, len(asked))
	var wg sync.WaitGroup
	for _, n := range asked {
		wg.Go(func() {
			attempt, cancel := context.WithTimeout(ctx, spaceTimeout)
			defer cancel()
			err := d.c.OnNode(attempt, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
				out, err := dcpb.NewBlockClient(cc).Space(ctx, &dcpb.BlockSpaceRequest{Header: h})
				if err == nil {
					answers <- out.Free
				}
				return err
			})
			if err != nil {
				d.suspect.add(n)
			}
		})
	}
	wg.Wait()
	close(answers)
	var free []int64
	for f := range answers {
		free = append(free, max(f, 0))
	}
	room := roomFor(free, replicas)
	if len(free) > 0 && len(nodes) > len(asked) {
		room = room / int64(len(asked)) * int64(len(nodes))
	}
	return room
}

// roomFor is how many bytes there is room for on nodes with free bytes each, when every byte is on as many different nodes as copies says, or on all if there are
// fewer. Of j copies the j emptiest nodes may hold all; the other copies must fit into the rest, for each j.
func roomFor(free []int64, copies int) int64 {
	if len(free) == 0 {
		return 0
	}
	copies = min(copies, len(free))
	free = slices.Sorted(slices.Values(free))
	rest := int64(0)
	for _, f := range free {
		rest += f
	}
	room := int64(math.MaxInt64)
	for j := range copies {
		room = min(room, rest/int64(copies-j))
		rest -= free[len(free)-1-j]
	}
	return room
}
