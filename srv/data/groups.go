package data

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Groups is how a leader reaches the other data groups, which it knows by their numbers. client.Data is one.
type Groups interface {
	// GroupOf tells which group has a slot, as far as is known. After dc.WrongEpoch from Command more is.
	GroupOf(slot uint16) int
	// Command has a group apply an encoded command once, under the fence of ctx, and gives its result.
	Command(ctx context.Context, group int, command []byte) ([]byte, error)
	// Knows asks whichever group has that half of a name.
	Knows(ctx context.Context, q *dcpb.DataKnowsRequest) (bool, error)
}

// countedInodes is how far the inodes of a slot are counted for a listing.
const countedInodes = 100_000

// ask has another group apply c.
func (s *Service) ask(ctx context.Context, group int, c *command.DataCommand) (*command.DataResult, error) {
	return s.askFenced(ctx, dc.Fence{}, group, c)
}

func (s *Service) askFenced(ctx context.Context, f dc.Fence, group int, c *command.DataCommand) (*command.DataResult, error) {
	c.Version = data.SpreadVersion
	body, err := proto.Marshal(c)
	if err != nil {
		return nil, dc.Errorf(dc.Internal, "data", "", "encode %T: %w", c.Op, err)
	}
	ctx, cancel := context.WithTimeout(dc.WithFence(ctx, f), askTimeout)
	defer cancel()
	if body, err = s.cfg.Groups.Command(ctx, group, body); err != nil {
		return nil, err
	}
	res := &command.DataResult{}
	if err := proto.Unmarshal(body, res); err != nil {
		return nil, dc.Errorf(dc.Internal, "data", "", "decode result of %T: %w", c.Op, err)
	}
	return res, nil
}

// admitDaemon admits what only a daemon or root may ask, and only when all nodes know of several groups.
func (s *Service) admitDaemon(op string, h *dcpb.Header) (replica.Replica, error) {
	r, _, err := s.admitTo(dc.VerbAdmin, op, h)
	if err != nil {
		return nil, err
	}
	return r, s.cfg.Spread()
}

// Command applies a command of another group's leader.
func (s *Service) Command(ctx context.Context, q *dcpb.DataCommandRequest) (*dcpb.DataCommandReply, error) {
	const op = "data"
	r, err := s.admitDaemon(op, q.Header)
	if errors.Is(err, dc.Unsupported) { // the sender has heard that all nodes are upgraded, and this node is about to
		err = dc.Errorf(dc.Unavailable, op, "", "%v", err)
	}
	if err != nil {
		return nil, err
	}
	c, id := &command.DataCommand{}, rpc.RequestID(q.Header)
	if err := proto.Unmarshal(q.Command, c); err != nil || c.Version != data.SpreadVersion {
		return nil, dc.Errorf(dc.Invalid, op, "", "not a command of version %d", data.SpreadVersion)
	}
	var res *command.DataResult
	switch {
	case c.GetPrune() != nil, c.GetUnlink() != nil, c.GetLend() != nil && c.GetLend().Slot == nil: // the answer waits for leases
		res, err = s.across(ctx, r, nil, c, id)
	case c.GetLend() != nil, c.GetSettle() != nil, c.GetRecall() != nil, c.GetArrive() != nil, c.GetTrashUse() != nil,
		c.GetRaiseFences() != nil:
		s.awaitHold(r)
		res, err = propose(ctx, r, id, c)
	default:
		err = dc.Errorf(dc.Invalid, op, "", "%T cannot be sent to another group", c.Op)
	}
	if l := c.GetLend(); l != nil && err == nil {
		err = r.Local(func(rd storage.Reader) error {
			if res.Loan = data.Loan(rd, l); res.Loan == nil { // it was recalled meanwhile
				return data.NotFree(file.Ino(l.Ino))
			}
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	body, err := proto.Marshal(res)
	return &dcpb.DataCommandReply{Result: body}, err
}

// Spread tells a group which one it is, and where new directories go.
func (s *Service) Spread(ctx context.Context, q *dcpb.DataSpreadRequest) (*dcpb.DataSpreadReply, error) {
	r, err := s.admitDaemon("data spread", q.Header)
	if err == nil && q.Planned {
		err = s.cfg.Planner.allowed()
	}
	if err != nil {
		return nil, err
	}
	c := &command.DataCommand{Op: &command.DataCommand_Spread{Spread: &command.DataSpread{Number: q.Number, Groups: q.Groups, Dirs: q.Dirs, Planned: q.Planned}}}
	c.Version = data.Needs(c)
	return &dcpb.DataSpreadReply{}, s.proposeSpread(ctx, r, c)
}

// Path climbs from an inode towards the root.
func (s *Service) Path(ctx context.Context, q *dcpb.DataPathRequest) (*dcpb.DataPathReply, error) {
	out := &dcpb.DataPathReply{}
	_, err := s.viewOf(ctx, "path", q.Header, q.Ino, func(rd storage.Reader, who *command.DataCaller, _ *look) error {
		path, from := data.Path(rd, who, file.Ino(q.Ino), string(q.Below))
		out.Path, out.From = []byte(path), uint64(from)
		return nil
	})
	return out, err
}

// shareOf gives a replica's share as it has it now.
func shareOf(r replica.Replica) (share data.Share, err error) {
	err = r.Local(func(rd storage.Reader) error { share = data.LoadShare(rd); return nil })
	return share, err
}

// tellShare adds what the group knows of being one of several.
func tellShare(rd storage.Reader, slots bool, out *dcpb.DataSpaceReply) {
	share := data.LoadShare(rd)
	out.Groups, out.Dirs, out.Loans, out.Released = share.GetGroups(), share.GetDirs(), uint32(len(share.GetLoans())), share.GetReleased()
	out.Splits = share.GetSplits()
	for _, p := range share.GetPlaces() {
		out.Places = append(out.Places, &dcpb.DataSlot{Slot: p.Slot, Group: p.Group, Epoch: p.Epoch})
	}
	if l := share.GetLeaving(); l != nil {
		out.Moving = fmt.Sprintf("slot %d to data/%d: %s", l.Slot, l.To, moveSteps[l.Step])
	}
	if !slots {
		return
	}
	for _, u := range data.SlotUses(rd, countedInodes) {
		out.Slots = append(out.Slots, &dcpb.DataSlotUse{Slot: uint32(u.Slot), Inodes: int64(u.Inodes), More: u.More})
	}
}

var moveSteps = map[command.DataLeave_Step]string{
	command.DataLeave_STEP_BEGIN: "copying", command.DataLeave_STEP_FREEZE: "frozen", command.DataLeave_STEP_RELEASE: "clearing", command.DataLeave_STEP_CANCEL: "called off",
}
