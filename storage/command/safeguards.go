package command

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The rules that tables and topics share (docs/design/safeguards.md). They accept nil, and change no receiver.

func (g *Safeguards) clone() *Safeguards { return cmp.Or(proto.CloneOf(g), &Safeguards{}) }

// With returns the safeguards after a change. It is dc.NotOwner if that would override an administrator.
func (g *Safeguards) With(c *SetSafeguards) (*Safeguards, error) {
	next := g.clone()
	if ms := c.GetTrashMs(); ms < 0 || ms > file.MaxSettingAge.Milliseconds() {
		return nil, dc.Errorf(dc.Invalid, "", "", "the trash keeps nothing for more than %s", file.MaxSettingAge)
	}
	if c.TrashMs != nil {
		next.TrashMs = *c.TrashMs
	}
	switch {
	case c.QuotaBytes == nil:
	case c.ByAdmin || !next.QuotaByAdmin:
		next.QuotaBytes, next.QuotaByAdmin = *c.QuotaBytes, c.ByAdmin && *c.QuotaBytes > 0
	case *c.QuotaBytes != next.QuotaBytes:
		return nil, dc.Errorf(dc.NotOwner, "", "", "an administrator has set the quota, so only one may change it")
	}
	return next, nil
}

// InTrash tells whether the table or topic is in the trash.
func (g *Safeguards) InTrash() bool { return g.GetTrashedMs() != 0 }

// UsesTrash tells whether a drop goes through the trash. After a restore every drop does, if only to be deleted at
// once, because meta then frees the name in no other way.
func (g *Safeguards) UsesTrash() bool { return g.GetTrashMs() > 0 || g.GetDrops() > 0 }

// Trashed returns the safeguards after a drop.
func (g *Safeguards) Trashed(nowMs int64) *Safeguards {
	next := g.clone()
	next.Drops, next.TrashedMs = next.Drops+1, max(nowMs, 1)
	return next
}

// Report returns what a home tells meta; nil unless the table or topic is in the trash.
func (g *Safeguards) Report(kind string, id uint64, groups []uint64) *MetaEnterTrash {
	if !g.InTrash() {
		return nil
	}
	return &MetaEnterTrash{
		Kind: kind, Id: id, Drops: g.Drops, TrashedMs: g.TrashedMs, KeepMs: g.TrashMs, Groups: groups,
	}
}

// Ended returns the safeguards after a stay in the trash. It is dc.Conflict if c is about an earlier stay, or would
// delete what has been restored.
func (g *Safeguards) Ended(c *EndTrash) (*Safeguards, error) {
	if g.GetDrops() > c.Drops || g.GetDrops() == c.Drops && !g.InTrash() && !c.Restore {
		return nil, dc.Errorf(dc.Conflict, "", "", "it has been restored since")
	}
	next := g.clone()
	next.Drops, next.TrashedMs = c.Drops, 0
	return next, nil
}

// OnlyQuota tells whether the change is one that an administrator may make without being the owner.
func (c *SetSafeguards) OnlyQuota() bool { return c != nil && c.TrashMs == nil }

// By returns the change as that of an administrator, or of somebody else.
func (c *SetSafeguards) By(admin bool) *SetSafeguards {
	next := cmp.Or(proto.CloneOf(c), &SetSafeguards{})
	next.ByAdmin = admin
	return next
}

// UnmarshalVTUnsafe is for the generated decoder of topic.proto. The message has no bytes to share.
func (g *Safeguards) UnmarshalVTUnsafe(b []byte) error { return g.UnmarshalVT(b) }

// UnmarshalVTUnsafe is like [Safeguards.UnmarshalVTUnsafe].
func (c *SetSafeguards) UnmarshalVTUnsafe(b []byte) error { return c.UnmarshalVT(b) }

// UnmarshalVTUnsafe is like [Safeguards.UnmarshalVTUnsafe].
func (c *EndTrash) UnmarshalVTUnsafe(b []byte) error { return c.UnmarshalVT(b) }
