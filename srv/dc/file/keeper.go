package file

import "context"

// A Keeper keeps, outside a node's client, answers that the client has leases of: the kernel does. When a method returns, no call that begins is
// answered from what was kept of those inodes. Methods block for a bounded time and wait for no change. See docs/design/mount.md#kernel-cache.
type Keeper interface {
	// Revoked is called when the client answers no more about inos, before the leader is told so.
	Revoked(inos []Ino)
	// RevokedAll is the same for all inodes, before a connection for leases is replaced.
	RevokedAll()
	// Changing is called with the ctx of a change of this node, before it is sent; the leader will not revoke inos for it.
	Changing(ctx context.Context, inos []Ino)
}
