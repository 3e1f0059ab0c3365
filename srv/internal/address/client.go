package address

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/floating"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/tree"
)

const (
	// renewTimeout bounds the first attempts of a renewal, which together last as long as an election. A leader that
	// hangs then leaves time to find the next. Later attempts wait for one that is only slow.
	renewTimeout, shortAttempts = time.Second, 3
	wakeTimeout                 = time.Second
	// listTimeout is how long the list waits for a leader before it shows what the node's map has.
	listTimeout = 4 * time.Second
)

// Guard lets workers list the addresses. All other methods are closed to them.
func Guard() guard.Table { return guard.Table{pb.Leader_List_FullMethodName: {Class: guard.Node}} }

// A Client makes a node's calls about addresses.
type Client struct{ Env *tree.Env }

var _ Members = Client{}

// Add records an address, or changes its settings.
func (c Client) Add(ctx context.Context, address, service string) error {
	return c.change(ctx, func(ctx context.Context, leader pb.LeaderClient, h *dcpb.Header) (*pb.Empty, error) {
		return leader.Add(ctx, &pb.AddRequest{Header: h, Address: address, Service: service})
	})
}

// Remove has an address dropped and forgotten.
func (c Client) Remove(ctx context.Context, ip string) error {
	return c.change(ctx, func(ctx context.Context, leader pb.LeaderClient, h *dcpb.Header) (*pb.Empty, error) {
		return leader.Remove(ctx, &pb.RemoveRequest{Header: h, Ip: ip})
	})
}

// Move returns when the node has the address.
func (c Client) Move(ctx context.Context, ip, node string) error {
	return c.change(ctx, func(ctx context.Context, leader pb.LeaderClient, h *dcpb.Header) (*pb.Empty, error) {
		return leader.Move(ctx, &pb.MoveRequest{Header: h, Ip: ip, Node: node})
	})
}

func (c Client) change(ctx context.Context,
	call func(context.Context, pb.LeaderClient, *dcpb.Header) (*pb.Empty, error),
) error {
	if err := c.Env.Gates().Check(dc.Format016); err != nil { // an older leader does not know the method
		return err
	}
	return c.Env.Client.Mutate(ctx, dc.MetaGroup,
		func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
			_, err := call(ctx, pb.NewLeaderClient(cc), h)
			return err
		})
}

// List gives all addresses in their order. Without a leader it gives those of the node's map, in an unknown state.
func (c Client) List(ctx context.Context) ([]floating.Status, error) {
	all := []floating.Status{}
	if c.Env.Gates().Check(dc.Format016) != nil {
		return all, nil
	}
	asking, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	reply := &pb.ListReply{}
	err := c.Env.Client.Query(asking, dc.MetaGroup,
		func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			reply, err = pb.NewLeaderClient(cc).List(ctx, &pb.ListRequest{Header: h})
			return err
		})
	if err != nil && (ctx.Err() != nil || !errors.Is(err, dc.Unavailable)) {
		return nil, err
	}
	for _, s := range reply.GetAddresses() {
		all = append(all, c.describe(s))
	}
	if err != nil {
		for _, a := range c.Env.MetaRecord().GetAddresses() {
			s := c.describe(&pb.Status{Address: a, Problem: "no leader of the meta group answers"})
			s.State = floating.Unknown
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b floating.Status) int { return a.Address.Addr().Compare(b.Address.Addr()) })
	return all, nil
}

func (c Client) describe(s *pb.Status) floating.Status {
	a := s.Address
	holder, _ := c.Env.Directory.Member(dc.NodeID(a.Holder))
	status := floating.Status{Address: prefixOf(a), Service: a.Service, Node: holder.Name, Problem: s.Problem}
	switch {
	case a.Removing:
		status.State = floating.Removing
	case a.Withheld:
		status.State = floating.Withheld
	case a.Holder == 0:
		status.State = floating.Unheld
	case s.Held:
		status.State = floating.Held
	default:
		status.State = floating.Moving
	}
	return status
}

// Renew is for HolderConfig.
func (c Client) Renew(ctx context.Context, req *pb.RenewRequest, asking func()) (reply *pb.RenewReply, err error) {
	timeouts := 0
	err = c.Env.Client.Query(ctx, dc.MetaGroup,
		func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			if timeouts < shortAttempts {
				short, cancel := context.WithTimeout(ctx, renewTimeout)
				defer cancel()
				defer func() {
					if short.Err() != nil {
						timeouts++
					}
				}()
				ctx = short
			}
			asking()
			reply, err = pb.NewLeaderClient(cc).Renew(ctx, &pb.RenewRequest{
				Header: h, Run: req.Run, Restarting: req.Restarting, Reports: req.Reports,
			})
			return err
		})
	return reply, err
}

// Check implements Members.
func (c Client) Check(ctx context.Context, nodes []tree.Member, req *pb.CheckRequest, timeout time.Duration,
) map[dc.NodeID]*pb.Fitness {
	answers, _ := tree.Gather[pb.Fitness](c.asDaemon(ctx), c.Env.Fanout, tree.Call{
		Method: pb.Member_Check_FullMethodName, Request: req, Nodes: nodes, Timeout: timeout,
	})
	byNode := map[dc.NodeID]*pb.Fitness{}
	for _, a := range answers {
		byNode[a.Node.ID] = a.Reply
	}
	return byNode
}

// Wake implements Members.
func (c Client) Wake(ctx context.Context, node dc.NodeID) {
	ctx, cancel := context.WithTimeout(c.asDaemon(ctx), wakeTimeout)
	defer cancel()
	_ = c.Env.Client.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := pb.NewMemberClient(cc).Wake(ctx, &pb.WakeRequest{Header: h})
		return err
	})
}

func (c Client) asDaemon(ctx context.Context) context.Context {
	return dc.WithPrincipal(ctx, dc.System(c.Env.Node))
}
