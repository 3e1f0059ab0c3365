package kv

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Peers is how a leader reaches the other kv groups; client.KV is one. Each call blocks until a leader has answered, for dc.OpTimeout at most.
type Peers interface {
	// Carry has a command applied in a group, once.
	Carry(ctx context.Context, g dc.GroupID, c *command.KVCommand) (*command.KVResult, error)
	// Survey gives all ranges of a table, in order.
	Survey(ctx context.Context, home dc.GroupID, table uint64) ([]*dcpb.KVRangeInfo, error)
	// AskMove has a group begin to move a range; dc.Again if that is not done within a second.
	AskMove(ctx context.Context, table uint64, route []byte, from, to dc.GroupID) error
	// Groups gives the kv groups that have all their replicas, and has more made if they are fewer than want.
	Groups(ctx context.Context, want int) (*dcpb.MetaGroupsReply, error)
}

// tellAtOnce is how many members of a table hear of a change at a time.
const tellAtOnce = 16

func (s *Service) carry(ctx context.Context, g uint64, op proto.Message) (*command.KVResult, error) {
	return s.cfg.Peers.Carry(ctx, dc.GroupID(g), kv.Command(kv.Version, op))
}

// Carry applies a command that the leader of another kv group sends.
func (s *Service) Carry(ctx context.Context, r *dcpb.KVCarryRequest) (*command.KVResult, error) {
	const op = "kv.carry"
	rep, p, err := s.admit(op, r.Header)
	if err == nil && (p.UID != 0 || p.Job != "") {
		err = dc.Errorf(dc.Denied, op, "", "only daemons may send commands between groups")
	}
	if err != nil {
		return nil, err
	}
	switch c := r.Command; {
	case c.GetJoin() != nil:
		return &command.KVResult{}, s.join(ctx, rep, c.GetJoin())
	case c.GetEndTrash() != nil:
		if c.GetEndTrash().Restore {
			awaitRestored(ctx, rep, c.GetEndTrash().Id)
		}
		_, err := s.changeTable(ctx, op, r.Header, c.GetEndTrash().Id, c.GetEndTrash())
		return &command.KVResult{}, err
	case c.GetUniqueStep() != nil:
		return s.request(ctx, op, r.Header, c.GetUniqueStep())
	case c.GetTell().GetSettings() != nil:
		return s.request(ctx, op, r.Header, c.GetTell())
	case c.GetLand().GetIntent().GetRename() != nil:
		return s.request(ctx, op, r.Header, c.GetLand())
	case c.GetPrepare() != nil, c.GetFinish() != nil, c.GetResolve() != nil:
		return s.carryCommit(ctx, r.Header, c)
	case c.GetMoveStep().GetMove() != nil && c.GetMoveStep().Step >= command.KVMoveStep_ARRIVE && c.GetMoveStep().Step <= command.KVMoveStep_DISCARD:
		return s.request(ctx, op, r.Header, c.GetMoveStep())
	}
	return nil, dc.Errorf(dc.Invalid, op, "", "groups do not send each other such commands")
}

// join makes a group a member of a table whose home this is, and returns when it knows the table.
func (s *Service) join(ctx context.Context, home replica.Replica, c *command.KVJoin) error {
	member := false
	err := home.View(ctx, func(rd storage.Reader) error {
		t, _ := kv.Totals(rd, c.Table)
		member = slices.Contains(t.Members, c.Group)
		return nil
	})
	if err == nil && !member {
		var whole *dcpb.MetaGroupsReply
		if whole, err = s.cfg.Peers.Groups(ctx, 0); err == nil && !slices.Contains(whole.Groups, c.Group) {
			err = dc.Errorf(dc.Invalid, "kv.move", "",
				"%s is not a kv group that has all its replicas; see dcctl group ls", dc.GroupID(c.Group))
		}
		if err == nil {
			_, err = s.proposeOwn(ctx, home, c)
		}
	}
	if err != nil {
		return err
	}
	return s.tell(ctx, home, c.Table, c.Group)
}

// tell brings the members of a table up to date with its home, or only one of them.
func (s *Service) tell(ctx context.Context, home replica.Replica, table, only uint64) error {
	var c *command.KVTell
	var members []uint64
	err := home.Local(func(rd storage.Reader) error {
		c, members = kv.Telling(rd, home.Group(), table)
		return nil
	})
	if err != nil || c == nil {
		return err
	}
	if only != 0 {
		_, err := s.carry(ctx, only, c)
		return err
	}
	var all errgroup.Group
	all.SetLimit(tellAtOnce)
	for _, g := range members {
		all.Go(func() error {
			_, err := s.carry(ctx, g, c)
			return err
		})
	}
	if err := all.Wait(); err != nil {
		return dc.Errorf(dc.Unavailable, "kv.ctl", "",
			"the table's home group has the change, and keeps sending it to the table's other groups: %w", err)
	}
	_, err = s.proposeOwn(ctx, home, &command.KVTold{Table: table, Edition: c.Edition})
	return err
}

// renameAcross renames to a name that another group has. A retry finds the same intent, and the same receipt.
func (s *Service) renameAcross(ctx context.Context, h *dcpb.Header, intent *command.KVLend) error {
	const op = "kv.rename"
	rep, _, err := s.admit(op, h)
	if err != nil {
		return err
	}
	res, err := s.request(ctx, op, h, intent)
	if err != nil {
		return err
	}
	intent.Id = res.Intent.Id
	receipt, err := s.deliver(ctx, rep, intent)
	switch {
	case err != nil:
		return dc.Errorf(dc.Unavailable, op, string(intent.Rename.From),
			"the rename is in progress, and will be either completed or undone: %w", err)
	case receipt.Revision != 0:
		return nil
	case len(receipt.Why) == 0:
		return dc.Errorf(dc.Kind(receipt.Kind), op, string(intent.Rename.To), "")
	}
	return dc.Errorf(dc.Kind(receipt.Kind), op, string(intent.Rename.To), "%s", receipt.Why)
}

// deliver has the rows of an intent land, and settles it by the receipt.
func (s *Service) deliver(ctx context.Context, source replica.Replica, intent *command.KVLend) (*command.KVReceipt, error) {
	var land *command.KVLand
	err := source.Local(func(rd storage.Reader) error {
		land = kv.Landing(rd, source.Group(), intent)
		return nil
	})
	if err != nil {
		return nil, err
	}
	res, err := s.carry(ctx, intent.Target, land)
	if err != nil {
		return nil, err
	}
	_, err = s.proposeOwn(ctx, source, &command.KVSettle{
		Id: intent.Id, Revision: res.Receipt.Revision, MarkMoved: s.cfg.Formats.Check(dc.Format014) == nil,
	})
	return res.Receipt, err
}
