package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// SetTablePerm is chmod(2) and chown(2) of a table; see [Meta.SetPerm].
func (k *KV) SetTablePerm(ctx context.Context, t Descriptor, mode, uid, gid *uint32) (Descriptor, error) {
	return k.meta.SetPerm(ctx, t, mode, uid, gid)
}

// tablePerm returns what a request brings along to have the caller's permissions checked: the groups that keep the rows
// do not know a table's owner and mode. It is nil for root.
func tablePerm(ctx context.Context, t Descriptor) *command.KVOwner {
	if p, _ := dc.PrincipalOf(ctx); p.UID == 0 {
		return nil
	}
	return &command.KVOwner{Uid: t.UID, Gid: t.GID, Mode: t.Mode}
}

// pathPerm is tablePerm for a change of one row. It is nil unless that is by path, and so is checked.
func pathPerm(ctx context.Context, table dc.Perm) *command.KVOwner {
	if p, _ := dc.PrincipalOf(ctx); !p.ByPath {
		return nil
	}
	return &command.KVOwner{Uid: table.UID, Gid: table.GID, Mode: table.Mode}
}

// inherit gives a directory that nobody made the permissions of the nearest one above it that has its own, or of the
// table if that is nil.
func (r *KVRow) inherit(t Descriptor, above *command.KVOwner) {
	if !r.Dir || r.Created != 0 {
		return
	}
	perm := t.Perm()
	if above != nil {
		perm = dc.Perm{UID: above.Uid, GID: above.Gid, Mode: above.Mode}
	}
	perm = perm.Implied()
	r.UID, r.GID, r.Mode = perm.UID, perm.GID, perm.Mode
}

// Perm returns the owner, group and mode of the row or directory.
func (r KVRow) Perm() dc.Perm { return dc.Perm{UID: r.UID, GID: r.GID, Mode: r.Mode} }
