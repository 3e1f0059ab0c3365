package kv

import (
	"cmp"
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/rowname"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/sharedquota"
	"missingos/storage/command"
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
	name, err := "", s.cfg.Formats.Check(dc.Format012)
	if err == nil && s.cfg.Describe != nil {
		name, _, err = s.describe(ctx, table)
	}
	if err != nil {
		return nil, err
	}
	admin := s.cfg.Auth.Administers(rpc.Principal(h), rowname.Path(name, ""))
	return s.changeTable(ctx, "kv.ctl", h, table, &command.KVSetTable{Table: table, Safeguards: c.By(admin)})
}

// elsewhereBytes returns what other groups have of a table that a command may add to. It is 0 without a quota.
func (t *term) elsewhereBytes(ctx context.Context, record *command.KVTable, use tableUse) (uint64, error) {
	peers, ok := t.cfg.Peers.(Safekeeper)
	quota := record.GetSafeguards().GetQuotaBytes()
	if !ok || use.growthBytes <= 0 || quota == 0 {
		return 0, nil
	}
	w := sharedquota.Write{
		ID: use.table, QuotaBytes: quota, OwnBytes: record.Bytes, GrowthBytes: uint64(use.growthBytes),
	}
	return t.quotas.Elsewhere(ctx, w, func() (sum uint64, err error) {
		sizes, err := peers.BytesByGroup(ctx, cmp.Or(dc.GroupID(record.Home), t.r.Group()), use.table)
		delete(sizes, t.r.Group())
		for _, size := range sizes {
			sum += size
		}
		return sum, err
	})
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
