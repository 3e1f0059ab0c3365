package data

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Claim grants claims on a file to the caller's lease connection; see [lease.Conn.Claim].
func (s *Service) Claim(ctx context.Context, q *dcpb.DataClaimRequest) (*dcpb.DataClaimReply, error) {
	r, _, err := s.admit("claim", q.Header)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format012); err != nil {
		return nil, err
	}
	ino := file.Ino(q.Ino)
	conn := s.leases(r.Group()).Conn(q.Header.GetHold().GetConnection())
	served := func() error {
		share, err := shareOf(r)
		if err == nil && !share.Serves(share.SlotOf(ino)) {
			return data.NotFree(ino)
		}
		if err != nil || conn == nil {
			return err
		}
		return s.recallInode(ctx, r, ino, conn.Session)
	}
	out := &dcpb.DataClaimReply{}
	if err := served(); err != nil || conn == nil {
		return out, err
	}
	if out.Serial, err = conn.Claim(ctx, rpc.Principal(q.Header).Node, ino, file.Claim(q.Modes), q.Reclaim); err != nil {
		return nil, err
	}
	return out, served() // the slot may have begun to move, or the file been delegated, while the request waited
}

// claimNew grants the claims that the maker of a file has asked for.
func (s *Service) claimNew(ctx context.Context, q *dcpb.DataMakeRequest, out *dcpb.DataAttrReply) {
	if q.Claim == 0 || out.Existed || s.cfg.Formats.Check(dc.Format012) != nil {
		return
	}
	if conn := s.leases(dc.GroupID(q.Header.GetGroup())).Conn(q.Header.GetHold().GetConnection()); conn != nil {
		out.ClaimSerial = conn.ClaimNew(rpc.Principal(q.Header).Node, file.Ino(out.Attr.Ino), file.Claim(q.Claim))
		r, _, err := s.admit("claim", q.Header)
		if err != nil || s.recallInode(ctx, r, file.Ino(out.Attr.Ino), conn.Session) != nil {
			out.ClaimSerial = 0 // it may have been delegated since it was made; the node asks again
		}
	}
}

// orderedWithWrites gives the file of a command whose outcome depends on whether it comes before or after a write to
// that file, or 0. content tells that the command changes the file's bytes or size.
func orderedWithWrites(c *command.DataCommand) (ino file.Ino, content bool) {
	switch op := c.Op.(type) {
	case *command.DataCommand_Commit:
		return file.Ino(op.Commit.Ino), true
	case *command.DataCommand_Append:
		return file.Ino(op.Append.Ino), true
	case *command.DataCommand_Clone:
		return file.Ino(op.Clone.To), true
	case *command.DataCommand_SetAttr:
		return file.Ino(op.SetAttr.Ino), op.SetAttr.Size != nil
	case *command.DataCommand_Disk: // an attachment does not wait for the last holder, which may be dead
		if op.Disk.Step != command.DataDiskChange_STEP_ATTACH {
			return file.Ino(op.Disk.Ino), false
		}
	case *command.DataCommand_SetXattr: // a write removes capabilities
		return file.Ino(op.SetXattr.Ino), false
	}
	return 0, false
}

// afterWrites replicates c once other nodes have published what they wrote to its file.
func (s *Service) afterWrites(
	ctx context.Context, r replica.Replica, h *dcpb.Header, c *command.DataCommand,
) (*command.DataResult, error) {
	if set := c.GetSetAttr(); set != nil && set.Size != nil {
		// SetAttr has already waited for the nodes that claim the file for a new leader or to end a delegation.
		defer lease.QueueTruncation(ctx, s.leases(r.Group()), rpc.Principal(h).Node, file.Ino(set.Ino))()
	}
	if err := s.beforeChange(ctx, r, h, c); err != nil {
		return nil, err
	}
	return s.withRoom(ctx, r, h, c)
}

// beforeChange has other nodes publish what they wrote to c's file, and refuses to truncate a running program.
func (s *Service) beforeChange(ctx context.Context, r replica.Replica, h *dcpb.Header, c *command.DataCommand) error {
	ino, content := orderedWithWrites(c)
	if ino == 0 || s.cfg.Formats.Check(dc.Format012) != nil {
		return nil
	}
	if err := s.recallFor(ctx, r, c); err != nil { // its holder then claims it, if it has it open
		return err
	}
	want := file.ClaimBuffer
	if content && c.GetSetAttr() != nil {
		want |= file.ClaimWrite
	}
	return s.leases(dc.GroupID(h.GetGroup())).BeforeChange(ctx, rpc.Principal(h).Node, ino, want)
}

// afterChange has other nodes' kernels drop what they cache of c's file. It waits no longer than a lease lasts.
// It fails if the term ends first, so that the caller repeats its request and the next leader does it.
func (s *Service) afterChange(ctx context.Context, h *dcpb.Header, c *command.DataCommand) error {
	ino, content := orderedWithWrites(c)
	if !content {
		return nil
	}
	t := s.leases(dc.GroupID(h.GetGroup()))
	ctx, cancel := context.WithTimeout(ctx, t.TTL())
	defer cancel()
	t.AfterChange(ctx, rpc.Principal(h).Node, ino)
	return t.Lasts()
}

// sendRecalls tells the node which claims are wanted back, and which directories have moved.
func (v *leaseStream) sendRecalls() error {
	m := &dcpb.DataLeasesReply{MovedDirs: v.conn.Moved()}
	for _, r := range v.conn.Recalls() {
		m.Recalled = append(m.Recalled, &dcpb.DataClaim{
			Ino: uint64(r.Ino), Modes: uint32(r.Modes), Serial: r.Serial, Recall: r.Number, Moved: r.Moved,
		})
	}
	if len(m.Recalled)+len(m.MovedDirs) == 0 {
		return nil
	}
	return v.send(m)
}

// released takes in the claims that the node has given up.
func (v *leaseStream) released(claims []*dcpb.DataClaim) {
	for _, c := range claims {
		v.conn.Release(lease.Recall{Number: c.Recall, Ino: file.Ino(c.Ino), Modes: file.Claim(c.Modes), Serial: c.Serial})
	}
}
