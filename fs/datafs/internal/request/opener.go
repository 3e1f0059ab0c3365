package request

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// OpenExec is set in the flags of an open with which the kernel executes a file.
const OpenExec = 0x20

// Access gives the bits of access(2) that an open with flags needs.
func Access(flags uint32) uint32 {
	if flags&OpenExec != 0 {
		return fuse.X_OK
	}
	switch flags & unix.O_ACCMODE {
	case unix.O_RDONLY:
		return fuse.R_OK
	case unix.O_WRONLY:
		return fuse.W_OK
	}
	return fuse.R_OK | fuse.W_OK
}

// An Opener is who has opened a file or directory, and for what.
type Opener struct {
	*synth.Opener
	door   *synth.Door
	header fuse.InHeader
	access file.Access // checked again whenever the policy or a login has changed
}

// NewOpener checks an open. For a live file, the caller calls Opened before the handle is used.
func (c *Conn) NewOpener(ctx context.Context, in *fuse.InHeader, a file.Access) (o *Opener, err error) {
	o = &Opener{door: c.door, header: *in, access: a}
	o.Opener, err = c.door.NewOpener(ctx, func(ctx context.Context) error {
		if err := c.rights.Admit(ctx); err != nil {
			return err
		}
		return c.rights.Permit(c.WithGroups(ctx), o.access)
	})
	return o, err
}

// Opened notes which inode has been opened.
func (o *Opener) Opened(ino file.Ino) {
	o.access = file.Access{Ino: ino, Want: o.access.Want | file.AsOpen}
}

// Header is that of the request which has opened it.
func (o *Opener) Header() fuse.InHeader { return o.header }

// Current is who the opener is now, for work that no request has asked for. ok is false after a logout.
func (o *Opener) Current() (p dc.Principal, ok bool) {
	p = o.door.Principal(&o.header)
	return p, p.Via == nil || !p.Via.Anonymous
}

// A SavedOpener is an Opener for the next daemon.
type SavedOpener struct {
	synth.SavedOpener
	UID, GID, Thread uint32
	Snapshot         file.SnapshotID `json:",omitempty"`
	Ino              file.Ino
	Want             file.Rights
}

// Describe gives what ResumeOpener needs.
func (o *Opener) Describe() SavedOpener {
	return SavedOpener{
		SavedOpener: o.Save(), UID: o.header.Uid, GID: o.header.Gid, Thread: o.header.Pid,
		Snapshot: o.access.Snapshot, Ino: o.access.Ino, Want: o.access.Want,
	}
}

// ResumeOpener leaves the check of the open to the first request, and so cannot fail.
func (c *Conn) ResumeOpener(s SavedOpener) *Opener {
	ctx, stop := c.door.ResumeContext(s.SavedOpener, dc.OpTimeout)
	defer stop()
	header := fuse.InHeader{Caller: fuse.Caller{Owner: fuse.Owner{Uid: s.UID, Gid: s.GID}, Pid: s.Thread}}
	o, _ := c.NewOpener(ctx, &header, file.Access{Snapshot: s.Snapshot, Ino: s.Ino, Want: s.Want})
	return o
}
