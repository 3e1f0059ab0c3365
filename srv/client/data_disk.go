package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// AttachDisk makes node the holder of an image under the token was+1. It returns dc.Conflict if the token is no longer
// was, and dc.Denied if the image is untrusted and node is no worker. Only the daemon of a full member may call it.
func (d *Data) AttachDisk(
	ctx context.Context, image file.Ino, was uint64, node dc.NodeID, worker bool,
) (file.Attr, error) {
	return d.changeDisk(ctx, &command.DataDiskChange{
		Step: command.DataDiskChange_STEP_ATTACH, Ino: uint64(image), Was: was, Node: uint64(node), Untrusted: worker,
	})
}

// TrustDisk makes a file a trusted image without a holder. Only an administrator may call it.
func (d *Data) TrustDisk(ctx context.Context, ino file.Ino) (file.Attr, error) {
	return d.changeDisk(ctx, &command.DataDiskChange{Step: command.DataDiskChange_STEP_TRUST, Ino: uint64(ino)})
}

// RestoreDisk makes an ordinary file an image with the New and Untrusted of was. Only an administrator may call it.
func (d *Data) RestoreDisk(ctx context.Context, ino file.Ino, was file.Disk) (file.Attr, error) {
	return d.changeDisk(ctx, &command.DataDiskChange{
		Step: command.DataDiskChange_STEP_RESTORE, Ino: uint64(ino), New: was.New, Untrusted: was.Untrusted,
	})
}

func (d *Data) changeDisk(ctx context.Context, c *command.DataDiskChange) (file.Attr, error) {
	if err := d.c.cfg.Formats.Check(dc.Format014); err != nil {
		return file.Attr{}, err
	}
	now := d.now()
	call := func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		return s.ChangeDisk(ctx, &dcpb.DataChangeDiskRequest{Header: h, Change: c, Now: now})
	}
	own, out, err := d.change(ctx, []file.Ino{file.Ino(c.Ino)}, call)
	own.End(out, err, nil)
	return out.GetAttr().FileAttr(), err
}

// SyncDisks returns when the images in a tree have all that tasks wrote to their disks before the call. That takes as
// long as there is to write, so ctx should have no deadline.
func (d *Data) SyncDisks(ctx context.Context, top file.Ino) error {
	if d.cfg.SyncDisks == nil {
		return nil
	}
	return d.cfg.SyncDisks(ctx, top)
}
