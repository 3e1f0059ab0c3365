package client

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// KVRange is a part of a table: the rows whose routes (dc.Route) are from Start on and before End; "" is no bound.
type KVRange struct {
	Epoch       uint64 // grows with every change of the bounds or the group
	Start, End  string
	Group       dc.GroupID
	Leader      dc.NodeID // that answered for the group
	Rows, Bytes uint64    // about
	Load        float64   // operations a second, of the last five seconds that are over
	Leaving     bool      // it is being copied to another group
}

func (k *KV) kvRange(g *dcpb.KVRangeInfo) KVRange {
	r := KVRange{Epoch: g.Epoch, Start: string(g.Start), End: string(g.End), Group: dc.GroupID(g.Group), Rows: g.Rows, Bytes: g.Bytes, Load: g.Load, Leaving: g.Leaving}
	if likely := k.c.Leader(r.Group); len(likely) > 0 { // it has just answered
		r.Leader = likely[0]
	}
	return r
}

// Split divides the range that a route is in: from it on is a range of its own. It answers dc.Exists where a person has had one begin already,
// dc.Invalid for the key of a column, dc.Unsupported while a node of the cluster is too old, dc.Again if the range moves for longer than there is time.
func (k *KV) Split(ctx context.Context, t Descriptor, route string) error {
	return k.reshape(ctx, t, route, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Split(ctx, &dcpb.KVSplitRequest{Header: h, Table: t.ID, Key: []byte(route)})
	}, nil)
}

// Merge joins the range that begins at a route to the one before, in whose group it is moved first, as by [KV.Move]; dc.Invalid if none begins there.
func (k *KV) Merge(ctx context.Context, t Descriptor, route string) error {
	return k.reshape(ctx, t, route, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Merge(ctx, &dcpb.KVSplitRequest{Header: h, Table: t.ID, Key: []byte(route)})
	}, func(ranges []*dcpb.KVRangeInfo, i int) dc.GroupID {
		if i > 0 && string(ranges[i].Start) == route {
			i--
		}
		return dc.GroupID(ranges[i].Group)
	})
}

// reshape makes a call to the group of the range that a route is in, once that does not move. If there is a where, the range goes there first.
func (k *KV) reshape(ctx context.Context, t Descriptor, route string, call kvChange, where func(ranges []*dcpb.KVRangeInfo, i int) dc.GroupID) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for {
		_, ranges, err := k.census(ctx, t, false)
		if err != nil {
			return k.named(ctx, t, err)
		}
		i := rangeAt(ranges, route)
		g := dc.GroupID(ranges[i].Group)
		if where != nil && where(ranges, i) != g {
			g = where(ranges, i)
			err = k.move(ctx, t, route, g)
		}
		if err == nil {
			_, err = kvCall(ctx, k.c.Mutate, g, call)
		}
		if wrongEpoch(err) {
			if err = inTime(ctx, "kv.ctl", "the range is being moved; try again, or see .dc/top"); err == nil {
				retry.Sleep(ctx, retry.Around(2*firstBackoff))
				continue
			}
		}
		return k.named(ctx, t, err)
	}
}

func rangeAt(ranges []*dcpb.KVRangeInfo, route string) int {
	return slices.IndexFunc(ranges, func(g *dcpb.KVRangeInfo) bool { return len(g.End) == 0 || route < string(g.End) })
}

// moveMargin is how long before its deadline a call that waits for a move gives up, so that it can say why.
const moveMargin = 3 * time.Second

// Move moves the range that a route is in to a kv group, while it is read and written. dc.Again if ctx, or dc.OpTimeout, leaves no time to wait for the
// end: the move goes on, and a further call waits on. It may be repeated.
func (k *KV) Move(ctx context.Context, t Descriptor, route string, to dc.GroupID) error {
	return k.named(ctx, t, k.move(ctx, t, route, to))
}

func (k *KV) move(ctx context.Context, t Descriptor, route string, to dc.GroupID) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for {
		_, ranges, err := k.census(ctx, t, false)
		if err != nil {
			return err
		}
		in := ranges[rangeAt(ranges, route)]
		if dc.GroupID(in.Group) == to {
			return nil
		}
		if err = inTime(ctx, "kv.move",
			"the range is still being moved; repeat the command to wait for it, or see .dc/ranges"); err != nil {
			return err
		}
		err = k.AskMove(ctx, t.ID, in.Start, dc.GroupID(in.Group), to)
		if !wrongEpoch(err) && !errors.Is(err, dc.Again) {
			return err
		}
		retry.Sleep(ctx, retry.Around(2*firstBackoff))
	}
}

// inTime answers dc.Again when the deadline of ctx is near.
func inTime(ctx context.Context, op, why string) error {
	if end, _ := ctx.Deadline(); time.Until(end) < moveMargin {
		return dc.Errorf(dc.Again, op, "", "%s", why)
	}
	return nil
}

// Spread deals a table's ranges out to as many groups as there are nodes, in turn. dc.Again as from [KV.Move].
func (k *KV) Spread(ctx context.Context, t Descriptor) error {
	st, err := k.TableStat(ctx, t)
	if err != nil {
		return err
	}
	groups, err := k.wholeGroups(ctx, len(st.Ranges))
	if err != nil {
		return err
	}
	first := max(0, slices.Index(groups, uint64(t.Group)))
	for i, g := range st.Ranges {
		if to := dc.GroupID(groups[(first+i)%len(groups)]); to != g.Group {
			if err := k.Move(ctx, t, g.Start, to); err != nil {
				return err
			}
		}
	}
	return nil
}

// Group finds a kv group by its id, like g7, or its name, like kv/1; that one is made if there are nodes enough. dc.Again while it gets its replicas.
func (k *KV) Group(ctx context.Context, name string) (dc.GroupID, error) {
	if id, err := strconv.ParseUint(strings.TrimPrefix(name, "g"), 10, 63); err == nil && name[0] == 'g' {
		return dc.GroupID(id), nil
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(name, dc.KindKV+"/"), 10, 16)
	if err != nil || name != dc.KindKV+"/"+strconv.FormatUint(n, 10) {
		return 0, dc.Errorf(dc.Invalid, "kv.move", name, "expected a group such as kv/1 or g7")
	}
	if _, err := k.wholeGroups(ctx, int(n)+1); err != nil {
		return 0, err
	}
	g, err := k.c.Group(name)
	if err != nil {
		return 0, dc.Errorf(dc.Invalid, "kv.move", name,
			"there is no such group: groups are numbered from kv/0, with at most one for each node that is up and "+
				"has free space")
	}
	return g, nil
}

// wholeGroups waits until there are as many groups with all their replicas as are wanted, or as there can be.
func (k *KV) wholeGroups(ctx context.Context, want int) ([]uint64, error) {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for {
		reply, err := k.Groups(ctx, want)
		if err != nil || !reply.Coming && len(reply.Groups) > 0 {
			return reply.GetGroups(), err
		}
		err = inTime(ctx, "kv.move", "groups do not have all their replicas yet; try again, or see dcctl group ls")
		if err != nil && reply.Down != "" {
			return nil, dc.Errorf(dc.Unavailable, "kv.move", "", "a new group cannot get all its replicas while "+
				"node %s is down; start the node or remove it, and try again", reply.Down)
		}
		if err != nil {
			return nil, err
		}
		retry.Sleep(ctx, retry.Around(100*time.Millisecond))
	}
}

// What follows is for the leaders of kv groups: see kv.Peers.

// Groups gives the kv groups that have all their replicas, and has more made if they are fewer than want and there are nodes for more.
func (k *KV) Groups(ctx context.Context, want int) (reply *dcpb.MetaGroupsReply, err error) {
	err = k.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).KVGroups(ctx, &dcpb.MetaGroupsRequest{Header: h, Want: uint32(want)})
		return err
	})
	return reply, err
}

// Carry has a command applied in a group, once, in the daemon's name.
func (k *KV) Carry(ctx context.Context, g dc.GroupID, c *command.KVCommand) (*command.KVResult, error) {
	ctx, cancel := context.WithTimeout(k.c.asDaemon(ctx), dc.OpTimeout)
	defer cancel()
	send := func(ctx context.Context, cc dcpb.KVClient, h *dcpb.Header) (*command.KVResult, error) {
		return cc.Carry(ctx, &dcpb.KVCarryRequest{Header: h, Command: c})
	}
	return kvCall(ctx, k.carrier(g, c), g, send)
}

// Survey gives all ranges of a table, in order.
func (k *KV) Survey(ctx context.Context, home dc.GroupID, table uint64) ([]*dcpb.KVRangeInfo, error) {
	_, ranges, err := k.census(ctx, Descriptor{ID: table, Group: home}, false)
	return ranges, err
}

// AskMove has a group begin to move a range; dc.Again if that is not done within a second.
func (k *KV) AskMove(ctx context.Context, table uint64, route []byte, from, to dc.GroupID) error {
	_, err := kvCall(ctx, k.c.Query, from, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Move(ctx, &dcpb.KVMoveRequest{Header: h, Table: table, Route: route, Target: uint64(to)})
	})
	return err
}
