package kv

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/sharedquota"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A Safekeeper is [Peers] with what quotas and the trash need. client.KV is one.
type Safekeeper interface {
	// BytesByGroup tells how much each group has of a table.
	BytesByGroup(ctx context.Context, home dc.GroupID, table uint64) (map[dc.GroupID]uint64, error)
	// ReportTrashed has meta free a table's name and list it in the trash.
	ReportTrashed(context.Context, *command.MetaEnterTrash) error
}

func (s *Service) setSafeguards(
	ctx context.Context, h *dcpb.Header, table uint64, c *command.SetSafeguards,
) (*dcpb.KVChangeReply, error) {
	name, err := "", s.cfg.Format012.Check()
	if err == nil && s.cfg.Describe != nil {
		name, _, err = s.describe(ctx, table)
	}
	if err != nil {
		return nil, err
	}
	admin := s.cfg.Auth.Administers(rpc.Principal(h), rowname.Path(name, ""))
	return s.changeTable(ctx, "kv.ctl", h, table, &command.KVSetTable{Table: table, Safeguards: c.By(admin)})
}

func localRecord(r replica.Replica, table uint64) (record *command.KVTable, err error) {
	err = r.Local(func(rd storage.Reader) error {
		record = kv.TableRecord(rd, table)
		return nil
	})
	return record, err
}

// elsewhereBytes returns what other groups have of the table that op may add to. It is 0 without a quota.
func (s *Service) elsewhereBytes(ctx context.Context, r replica.Replica, op proto.Message) (uint64, error) {
	if lend, ok := op.(*command.KVLend); ok {
		op = lend.Rename
	}
	peers, ok := s.cfg.Peers.(Safekeeper)
	growth := mostGrowth(op)
	if !ok || growth <= 0 {
		return 0, nil
	}
	table := op.(tableRequest).GetTable()
	record, err := localRecord(r, table)
	quota := record.GetSafeguards().GetQuotaBytes()
	if err != nil || quota == 0 || record.Edition == 0 {
		return 0, err
	}
	t, err := s.termOf(r.Group())
	if err != nil {
		return 0, err
	}
	w := sharedquota.Write{ID: table, QuotaBytes: quota, OwnBytes: record.Bytes, GrowthBytes: uint64(growth)}
	return t.quotas.Elsewhere(ctx, w, func() (sum uint64, err error) {
		sizes, err := peers.BytesByGroup(ctx, cmp.Or(dc.GroupID(record.Home), r.Group()), table)
		delete(sizes, r.Group())
		for _, size := range sizes {
			sum += size
		}
		return sum, err
	})
}

// mostGrowth is the most that a command can add to its table, apart from an undo.
func mostGrowth(op proto.Message) (bytes int) {
	const numberBytes = len("-9223372036854775808")
	switch c := op.(type) {
	case *command.KVPut:
		exists := c.MustExist || c.IfCreated != 0
		if c.Undo || exists && len(c.Data) == 0 && c.Offset == 0 { // these must work without the other groups
			return 0
		}
		return len(c.Key) + len(c.Data) + int(c.Offset)
	case *command.KVMkdir:
		return len(c.Key)
	case *command.KVLoad:
		return c.SizeVT()
	case *command.KVRename:
		return (len(c.To) - len(c.From)) * dc.MaxKVMove
	case *command.KVPuts:
		for _, p := range c.Puts {
			bytes += mostGrowth(p)
		}
	case *command.KVTxns:
		for _, x := range c.Txns {
			bytes += mostGrowth(x)
		}
	case *command.KVTxn:
		for _, a := range slices.Concat(c.Then, c.Otherwise) {
			if !a.GetGet() && !a.GetDelete() {
				bytes += a.SizeVT() + numberBytes
			}
		}
	}
	return bytes
}

// announce brings a table's members up to date with its home, and meta too if the table is in the trash.
func (s *Service) announce(ctx context.Context, home replica.Replica, table uint64) error {
	if err := s.tell(ctx, home, table, 0); err != nil {
		return err
	}
	record, err := localRecord(home, table)
	peers, ok := s.cfg.Peers.(Safekeeper)
	if err != nil || !ok || record.Home != 0 || !record.Safeguards.InTrash() {
		return err
	}
	groups := append(record.Members, uint64(home.Group()))
	return peers.ReportTrashed(ctx, record.Safeguards.Report("table", table, groups))
}

// report finishes a drop whose request has ended early.
func (t *term) report(ctx context.Context, table uint64) (int64, error) {
	return 0, t.announce(ctx, t.r, table)
}
