package client

import (
	"context"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// Safeguards are the quota and the trash of a table or topic (docs/design/safeguards.md).
type Safeguards struct {
	QuotaBytes   uint64 // 0: none
	QuotaByAdmin bool
	Trash        time.Duration // how long it can be restored after a drop
}

// A SafeguardChange changes the settings that are not nil. Zero turns one off.
type SafeguardChange struct {
	QuotaBytes *uint64
	Trash      *time.Duration
}

func safeguardsOf(g *command.Safeguards) Safeguards {
	return Safeguards{g.GetQuotaBytes(), g.GetQuotaByAdmin(), millis(uint64(g.GetTrashMs()))}
}

func (c SafeguardChange) command() *command.SetSafeguards {
	set := &command.SetSafeguards{QuotaBytes: c.QuotaBytes}
	if c.Trash != nil {
		set.TrashMs = new(c.Trash.Milliseconds())
	}
	return set
}

// SetSafeguards returns when all groups of the table have the change. It is dc.NotOwner if it would override an
// administrator's quota, and dc.Unsupported until an upgrade from 0.11 is finalized.
func (k *KV) SetSafeguards(ctx context.Context, t Descriptor, change SafeguardChange) error {
	if err := k.c.cfg.Formats.Check(dc.Format012); err != nil {
		return err
	}
	set := &command.KVSetTable{Table: t.ID, Safeguards: change.command()}
	return k.atHome(ctx, t, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVChangeReply, error) {
		return c.Configure(ctx, &dcpb.KVConfigureRequest{Header: h, Settings: set})
	})
}

// SetSafeguards is [KV.SetSafeguards] for a topic.
func (t *Topics) SetSafeguards(ctx context.Context, d Descriptor, change SafeguardChange) error {
	if err := t.c.cfg.Formats.Check(dc.Format012); err != nil {
		return err
	}
	op := &command.TopicCommand_Safeguards{Safeguards: change.command()}
	_, err := t.change(ctx, d.Group, &command.TopicCommand{Topic: d.ID, Op: op})
	return wrap(err, "topic.ctl", d.Name)
}

// otherQuotas names the further topics of a publish that have a quota, for the leader to check.
func (p *packing) otherQuotas() (all []*command.TopicQuota) {
	for id, l := range p.others {
		if l.set.Safeguards.GetQuotaBytes() > 0 {
			all = append(all, &command.TopicQuota{Topic: id})
		}
	}
	return all
}

// asDaemon is for the calls of a leader. A request from its own node brings along the user's principal and fence.
func (c *Client) asDaemon(ctx context.Context) context.Context {
	return dc.WithFence(dc.WithPrincipal(ctx, dc.System(c.Node())), dc.Fence{})
}

// BytesByGroup tells a leader how much each group has of a table.
func (k *KV) BytesByGroup(ctx context.Context, home dc.GroupID, table uint64) (map[dc.GroupID]uint64, error) {
	said, _, err := k.census(k.c.asDaemon(ctx), Descriptor{ID: table, Group: home}, false)
	sizes := map[dc.GroupID]uint64{}
	for g, reply := range said {
		sizes[g] = reply.Bytes
	}
	return sizes, err
}

// StatIn asks one group about a topic, for the leader of another.
func (t *Topics) StatIn(ctx context.Context, g dc.GroupID, topic uint64) (*dcpb.TopicStatReply, error) {
	return t.stat(t.c.asDaemon(ctx), Descriptor{ID: topic}, g, statOptions{})
}

// ReportTrashed has meta free a table's name and list it in the trash, for the leader of its home.
func (k *KV) ReportTrashed(ctx context.Context, report *command.MetaEnterTrash) error {
	time.Sleep(tableLease)
	return k.c.reportTrashed(ctx, report)
}

// ReportTrashed is [KV.ReportTrashed] for a topic.
func (t *Topics) ReportTrashed(ctx context.Context, report *command.MetaEnterTrash) error {
	return t.c.reportTrashed(ctx, report)
}

func (c *Client) reportTrashed(ctx context.Context, report *command.MetaEnterTrash) error {
	ctx = c.asDaemon(ctx)
	return c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewDroppedClient(cc).Enter(ctx, &dcpb.DroppedEnterRequest{Header: h, Report: report})
		return err
	})
}

// EndTrash has a table's groups restore or delete it, for the leader of meta. It is dc.Conflict if the table has been
// restored since.
func (k *KV) EndTrash(ctx context.Context, d *command.MetaDescriptor) error {
	end, err := awaitEnd(ctx, d)
	if err == nil {
		_, err = k.Carry(ctx, dc.GroupID(d.Group), &command.KVCommand{Op: &command.KVCommand_EndTrash{EndTrash: end}})
	}
	return err
}

// EndTrash is [KV.EndTrash] for a topic.
func (t *Topics) EndTrash(ctx context.Context, d *command.MetaDescriptor) error {
	end, err := awaitEnd(ctx, d)
	if err == nil {
		op := &command.TopicCommand_EndTrash{EndTrash: end}
		_, err = t.change(t.c.asDaemon(ctx), dc.GroupID(d.Group), &command.TopicCommand{Topic: d.Id, Op: op})
	}
	return err
}

// awaitEnd returns the command for a home once no node has the id cached under an earlier name. Otherwise a write that
// is meant for a new table of that name could go to the restored one.
func awaitEnd(ctx context.Context, d *command.MetaDescriptor) (_ *command.EndTrash, err error) {
	if d.Trash.GetRenamed() && !retry.Sleep(ctx, descriptorLease) {
		err = ctx.Err()
	}
	return &command.EndTrash{Id: d.Id, Drops: d.Drops, Restore: !d.Dropping}, err
}

// Dropped is the trash of tables, or that of topics. A caller sees its own entries, and root sees all.
type Dropped struct {
	meta *Meta
	kind string
}

// A DroppedEntry is a table or topic in the trash.
type DroppedEntry struct {
	Entry, Name      string // in the trash, and before the drop
	ID               uint64
	UID, GID         uint32
	Removed, Expires time.Time

	drops uint64
}

// Trash returns the trash of tables.
func (k *KV) Trash() *Dropped { return &Dropped{k.meta, kindTable} }

// Trash returns the trash of topics; nil if their names are not kept in the meta group.
func (t *Topics) Trash() *Dropped {
	if meta, ok := t.meta.(*Meta); ok {
		return &Dropped{meta, dc.KindTopic}
	}
	return nil
}

// List returns up to limit entries in order, strictly after one.
func (t *Dropped) List(ctx context.Context, after string, limit int) ([]DroppedEntry, error) {
	return t.list(ctx, "", after, limit)
}

// Find returns one entry, or dc.NotFound.
func (t *Dropped) Find(ctx context.Context, entry string) (DroppedEntry, error) {
	found, err := t.list(ctx, entry, "", 1)
	if err != nil {
		return DroppedEntry{}, err
	}
	if len(found) == 0 || found[0].Entry != entry {
		return DroppedEntry{}, dc.Errorf(dc.NotFound, "lookup", entry, "there is no such %s in the trash", t.kind)
	}
	return found[0], nil
}

func (t *Dropped) list(ctx context.Context, entry, after string, limit int) (all []DroppedEntry, _ error) {
	if t.meta.c.cfg.Formats.Check(dc.Format012) != nil || !utf8.ValidString(entry) {
		return nil, nil
	}
	var reply *dcpb.DroppedListReply
	ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		req := &dcpb.DroppedListRequest{Header: h, Kind: t.kind, Entry: entry, After: after, Limit: uint32(limit)}
		reply, err = dcpb.NewDroppedClient(cc).List(ctx, req)
		return err
	}
	if err := t.meta.c.Query(ctx, dc.MetaGroup, ask); err != nil {
		return nil, err
	}
	for _, d := range reply.Descriptors {
		all = append(all, DroppedEntry{
			Entry: d.Trash.Entry, Name: d.Name, ID: d.Id, UID: d.Uid, GID: d.Gid, drops: d.Drops,
			Removed: time.UnixMilli(d.Trash.TrashedMs), Expires: time.UnixMilli(d.Trash.ExpiresMs),
		})
	}
	return all, nil
}

// Restore brings an entry back; dc.Exists if the name is taken. Under a new name it takes a little over a second.
func (t *Dropped) Restore(ctx context.Context, e DroppedEntry, name string) error {
	if name == "" || !utf8.ValidString(name) {
		return dc.Errorf(dc.Invalid, "restore", e.Entry, "the name of a %s must be UTF-8, not %q", t.kind, name)
	}
	return dc.Wrap(t.leave(ctx, e, name), "restore", e.Entry)
}

// Delete deletes an entry for good.
func (t *Dropped) Delete(ctx context.Context, e DroppedEntry) error {
	return dc.Wrap(t.leave(ctx, e, ""), "delete", e.Entry)
}

func (t *Dropped) leave(ctx context.Context, e DroppedEntry, restoreAs string) error {
	send := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		req := &dcpb.DroppedLeaveRequest{Header: h, Kind: t.kind, Id: e.ID, Drops: e.drops, RestoreAs: restoreAs}
		_, err := dcpb.NewDroppedClient(cc).Leave(ctx, req)
		return err
	}
	return t.meta.c.Mutate(ctx, dc.MetaGroup, send)
}

// Renamed returns the descriptor that d has become if it was restored under another name, and otherwise d.
func (t *Dropped) Renamed(ctx context.Context, d Descriptor) (Descriptor, error) {
	switch now, err := t.meta.descriptorByID(ctx, t.kind, d.ID); {
	case err == nil:
		return now, nil
	case dc.KindOf(err) != dc.NotFound:
		return d, err
	}
	return d, nil
}
