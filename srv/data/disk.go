package data

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

// ChangeDisk changes the mark of a disk's image. A full member's daemon may attach one, and an administrator on a full
// member may take the other steps.
func (s *Service) ChangeDisk(ctx context.Context, q *dcpb.DataChangeDiskRequest) (*dcpb.DataAttrReply, error) {
	const op = "disk"
	switch who := rpc.Principal(q.Header); {
	case q.Change == nil:
		return nil, dc.Errorf(dc.Invalid, op, "", "the request names no change")
	case q.Change.Step == command.DataDiskChange_STEP_ATTACH && !who.Daemon():
		return nil, dc.Errorf(dc.Denied, op, "", "only the daemon of a full member attaches a disk")
	case !who.Privileged() || who.Job != "" || onWorker(who):
		return nil, dc.Errorf(dc.Denied, op, "", "only an administrator may, on a full member and outside tasks")
	}
	if err := s.cfg.Formats.Check(dc.Format014); err != nil {
		return nil, err
	}
	return s.change(ctx, op, q.Header, q.Now, &command.DataCommand{Op: &command.DataCommand_Disk{Disk: q.Change}})
}

// checkDiskMaker admits the creation of an image. No mount of a full member asks for one on behalf of a user.
func (s *Service) checkDiskMaker(h *dcpb.Header) error {
	if onWorker(rpc.Principal(h)) {
		return dc.Errorf(dc.Denied, "create", "", "a worker cannot create the image of a disk")
	}
	return s.cfg.Formats.Check(dc.Format014)
}

// diskWriter returns nil for an ordinary commit. srv/rpc has compared the principal's node with the peer's certificate.
func diskWriter(q *dcpb.DataCommitRequest) *command.DataDiskWriter {
	if q.DiskToken == 0 && !q.DiskMade {
		return nil
	}
	who := rpc.Principal(q.Header)
	return &command.DataDiskWriter{Token: q.DiskToken, Node: uint64(who.Node), Worker: onWorker(who), Made: q.DiskMade}
}

// trimsDisk tells whether a commit only makes holes in an image.
func trimsDisk(c *command.DataCommit) bool {
	hasBytes := func(p *command.DataPiece) bool { return len(p.Block) > 0 }
	return c.Disk != nil && !c.HasInline && !slices.ContainsFunc(c.Pieces, hasBytes)
}
