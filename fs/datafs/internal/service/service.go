package service

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Names is the namespace and the attributes. client.Data is one.
type Names interface {
	Lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error)
	Stat(ctx context.Context, ino file.Ino, access uint32) (file.Attr, error)
	List(ctx context.Context, dir file.Ino, after string, limit int) ([]file.Entry, error)
	Readlink(ctx context.Context, ino file.Ino) ([]byte, error)
	Make(ctx context.Context, m file.Make) (a file.Attr, existed bool, err error)
	Link(ctx context.Context, ino, dir file.Ino, name string) (file.Attr, error)
	Unlink(ctx context.Context, dir file.Ino, name string, rmdir bool) (gone file.Ino, err error)
	RemoveTree(ctx context.Context, dir file.Ino, name string) (gone file.Ino, err error)
	Rename(
		ctx context.Context, dir file.Ino, name string, newDir file.Ino, newName string, flags uint32,
	) (gone file.Ino, err error)
	SetAttr(ctx context.Context, ino file.Ino, a file.SetAttr) (file.Attr, error)
	Xattr(ctx context.Context, ino file.Ino, name string) ([]byte, error)
	Xattrs(ctx context.Context, ino file.Ino) ([]string, error)
	SetXattr(ctx context.Context, ino file.Ino, name string, value []byte, flags uint32) error
	RemoveXattr(ctx context.Context, ino file.Ino, name string) error
	Space(ctx context.Context) (file.Space, error)
	Tally(dir file.Ino, plain bool) file.Tallier
}

// Content is what files hold. client.Data is one.
type Content interface {
	Open(ctx context.Context, ino file.Ino, access uint32) (file.Content, error)
	Closed(ino file.Ino)
	Report(ctx context.Context) error
	Content(ctx context.Context, ino file.Ino, from int64) (file.Content, error)
	Near(ctx context.Context, ino file.Ino, from int64) (file.Content, error)
	Commit(ctx context.Context, c file.Commit) (file.Attr, error)
	CommitTimes(ctx context.Context, c file.Commit, a file.SetAttr) (_ file.Attr, set bool, err error)
	Append(ctx context.Context, a file.Append) (at file.Attr, off int64, err error)
	Clone(ctx context.Context, c file.Clone) (n int64, to file.Attr, err error)
	WriteBlock(ctx context.Context, ino file.Ino, data []byte) (file.Location, error)
	WriteDurable(ctx context.Context, ino file.Ino, data []byte) (file.Location, error)
	MakeDurable(ctx context.Context, ino file.Ino, l file.Location, data []byte) (file.Location, error)
	DiscardBlocks(ctx context.Context, blocks []file.Location)
	ReadBlock(ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte) (int, error)
	ExpectRead(id file.BlockID, off, n int64)
	SyncBlocks(ctx context.Context, ino file.Ino, blocks []file.Location) error
}

// Locker is flock and fcntl locks across nodes. client.Data is one.
type Locker interface {
	Lock(ctx context.Context, l file.Lock, wait bool) error
	Unlock(ctx context.Context, l file.Lock) error
	Holds(l file.Lock) bool
	Conflict(ctx context.Context, l file.Lock) (_ file.Lock, found bool, err error)
	UnderLocks(ctx context.Context, ino file.Ino) (_ context.Context, lost bool)
	Locks(ctx context.Context) ([]file.ListedLock, error)
}

// Leases tells what may be kept outside the service, without asking anybody. client.Data is one.
type Leases interface {
	Leased(ino file.Ino) (a file.Attr, left time.Duration)
	LeasedName(dir file.Ino, name string) (ino file.Ino, left time.Duration)
	SetKeeper(k file.Keeper)
}

// Service is all four.
type Service interface {
	Names
	Content
	Locker
	Leases
}
