package quota

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/extents"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxCopyBytes is how much one copy_file_range adds to a quota.
const maxCopyBytes = 64 * dc.MiB

// An Inode is a file that is open on this node.
type Inode interface {
	// Attr returns the attributes that were heard last, without what is buffered.
	Attr() file.Attr
	// Dirty tells whether writes are buffered.
	Dirty() bool
	// Saw takes in attributes that were heard.
	Saw(a file.Attr)
	// Settled is Saw, and returns them with the size that includes the buffered writes.
	Settled(ctx context.Context, a file.Attr) (file.Attr, error)
}

// A File finds room for the changes of one open file. Its methods are called without the locks of its Inode, except
// for Save and Resume.
type File struct {
	accounts *Accounts
	ino      file.Ino
	inode    Inode

	mu    sync.Mutex
	state fileLimits
}

// Open readies the zero File for an inode whose open has found a.
func (n *File) Open(accounts *Accounts, inode Inode, a file.Attr) {
	n.accounts, n.ino, n.inode = accounts, a.Ino, inode
	n.state = fileLimits{counted: a.Quotas, limits: a.Quotas, base: a.Allocated}
}

// Close follows the last release of the file.
func (n *File) Close() { n.accounts.setTrashed(n, false) }

// LimitsBytes tells whether any quota may limit the file's bytes.
func (n *File) LimitsBytes(ctx context.Context) bool {
	return slices.ContainsFunc(n.limits(ctx, n.inode.Attr()).Dirs(), func(dir file.Ino) bool {
		a, err := n.accounts.node.StatAbove(ctx, dir)
		return err != nil || a.Settings.QuotaBytes > 0
	})
}

// ReserveWrite finds room for a write request, and returns how many of its bytes to take.
func (n *File) ReserveWrite(ctx context.Context, in *fuse.WriteIn, length int64) (Reservation, int64, error) {
	off := int64(in.Offset)
	switch {
	case in.WriteFlags&fuse.WRITE_CACHE != 0: // the kernel would not notice a short write of mapped pages
	case in.Flags&unix.O_APPEND != 0: // an append lands whole or not at all
		off = -1
	default:
		return n.reservePart(ctx, off, length)
	}
	room, err := n.ReserveRange(ctx, off, length)
	return room, length, err
}

// ReserveCopy finds room for a copy into n, and shortens it to that.
func (n *File) ReserveCopy(ctx context.Context, c *file.Clone) (room Reservation, err error) {
	if n.limits(ctx, n.inode.Attr()) != "" {
		c.Len = min(c.Len, maxCopyBytes)
	}
	room, c.Len, err = n.reservePart(ctx, c.ToOff, c.Len)
	return room, err
}

// reservePart is ReserveRange for a call that may write less than it was asked to. It returns how much that is.
func (n *File) reservePart(ctx context.Context, off, length int64) (Reservation, int64, error) {
	for {
		room, err := n.ReserveRange(ctx, off, length)
		over, ok := errors.AsType[quotaError](err)
		free := over.limit.Minus(over.used).Bytes
		if !ok || free == 0 || free >= length {
			return room, length, err
		}
		length = free
	}
}

// ReserveRange finds room for writing length bytes at off, or at the end if that is -1.
func (n *File) ReserveRange(ctx context.Context, off, length int64) (Reservation, error) {
	quotas, most := n.growth(ctx, off, length)
	room, refusal := n.accounts.reserve(ctx, n.ino, quotas.Dirs(), file.Amount{Bytes: most})
	if !errors.Is(refusal, dc.OverQuota) && !errors.Is(refusal, dc.Denied) { // the file may have left that quota
		return room, refusal
	}
	now, exact, err := n.exactGrowth(n.accounts.node.AsDaemon(ctx), off, length)
	if err != nil || now == quotas && exact == most {
		return nil, refusal
	}
	return n.accounts.reserve(ctx, n.ino, now.Dirs(), file.Amount{Bytes: exact})
}

// ReserveNew finds room for length bytes that replace none.
func (n *File) ReserveNew(ctx context.Context, length int64) (Reservation, error) {
	quotas, most := n.growth(ctx, -1, length)
	return n.accounts.reserve(ctx, n.ino, quotas.Dirs(), file.Amount{Bytes: most})
}

// growth returns the file's quotas and at most how many bytes a write adds. An off of -1 is the end of the file.
func (n *File) growth(ctx context.Context, off, length int64) (file.Quotas, int64) {
	if !n.inode.Dirty() { // it may have been open for long; otherwise the next commit brings a new quota
		if a, left := n.accounts.node.Leased(n.ino); left > 0 {
			if last := n.inode.Attr(); a.Quotas != last.Quotas || a.Quotas != "" && a.Version != last.Version {
				n.inode.Saw(a)
			}
		}
	}
	a := n.inode.Attr()
	if off >= 0 && a.Allocated == a.Size {
		length = min(length, max(off+length-a.Size, 0))
	}
	return n.limits(ctx, a), length
}

// exactGrowth is growth from the file's present state. It leaves out all bytes that replace others.
func (n *File) exactGrowth(ctx context.Context, off, length int64) (file.Quotas, int64, error) {
	a, err := n.accounts.node.Stat(ctx, n.ino, 0)
	if err == nil {
		a, err = n.inode.Settled(ctx, a)
	}
	if err != nil {
		return "", 0, err
	}
	if off < 0 {
		off = a.Size
	}
	var added int64
	for at, end := off, off+length; at < end; {
		c, err := n.accounts.node.Content(ctx, n.ino, at)
		if err != nil {
			return "", 0, err
		}
		for from, to := range extents.Holes(&c, at, end) {
			added += to - from
		}
		at = c.To
	}
	return n.limits(ctx, n.inode.Attr()), added, nil
}
