package data

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Open checks that the caller may open an inode so, notes that its session has it open, and gives the beginning of its content.
func (s *Service) Open(ctx context.Context, q *dcpb.DataOpenRequest) (out *dcpb.DataContentReply, err error) {
	ino := file.Ino(q.Ino)
	// Noted before the inode is read: no purge misses the note, and what is being purged already cannot be opened.
	if !s.openFiles(dc.GroupID(q.Header.GetGroup())).opened(q.Session, q.Opened, ino) {
		return nil, dc.Errorf(dc.Stale, "open", ino.String(), "the file has been removed")
	}
	grant, err := s.viewOf(ctx, "open", q.Header, q.Ino, func(rd storage.Reader, who *command.DataCaller, l *look) error {
		in, err := data.Open(rd, who, ino, q.Access)
		if err != nil {
			return err
		}
		if out = content(rd, in, 0, 0); q.Ahead && l.conn != nil {
			out.Ahead = following(rd, in, l)
		}
		return nil
	})
	if out != nil {
		out.Grant = grant
	}
	return out, err
}

// What comes ahead with an open: of so many names, the files that have at most so many extents, none of them inline.
const (
	aheadNames   = 64
	aheadExtents = 4
)

// following gives the content of the small files whose names follow that of in.
func following(rd storage.Reader, in *command.DataInode, l *look) (all []*dcpb.DataContentReply) {
	if in.Nlink == 0 || !data.LoadShare(rd).Free(file.Ino(in.Parent)) {
		return nil
	}
	entries, _ := data.List(rd, file.Ino(in.Parent), in.Name, aheadNames) // it is a hint
	for _, e := range entries {
		if l.shown(e.Inode).Mode&file.TypeMask == file.Regular && e.Inode.Extents <= aheadExtents {
			c := content(rd, e.Inode, 0, 0)
			if !slices.ContainsFunc(c.Extents, func(x *dcpb.DataExtent) bool { return len(x.Inline) > 0 }) {
				l.offered, all = append(l.offered, file.Ino(e.Inode.Ino)), append(all, c)
			}
		}
	}
	return all
}

// Content gives the content of an inode from an offset on: the inline run and a page of extents.
func (s *Service) Content(ctx context.Context, q *dcpb.DataContentRequest) (out *dcpb.DataContentReply, err error) {
	grant, err := s.viewOf(ctx, "read", q.Header, q.Ino, func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		in, err := data.Inode(rd, file.Ino(q.Ino))
		if err == nil {
			out = content(rd, in, q.From, q.Limit)
		}
		return err
	})
	if out != nil {
		out.Grant = grant
	}
	return out, err
}

func content(rd storage.Reader, in *command.DataInode, from int64, limit uint32) *dcpb.DataContentReply {
	out := &dcpb.DataContentReply{Attr: attr(in), InlineOff: in.InlineOff, Inline: in.Inline, From: from, Few: in.Extents <= file.MaxExtentsPage}
	if out.Few && from > 0 { // inline extents can end the first page early
		out.Few = !data.HasInline(rd, file.Ino(in.Ino))
	}
	extents, to := data.Extents(rd, in, from, int(min(cmp.Or(limit, file.MaxExtentsPage), file.MaxExtentsPage)))
	out.To = to
	for _, e := range extents {
		w := &dcpb.DataExtent{Off: e.Off, Len: e.Len, Block: e.Block.Bytes(), BlockOff: e.BlockOff, Inline: e.Inline}
		w.Nodes = dc.ConvertIDs[uint64](e.Nodes)
		out.Extents = append(out.Extents, w)
	}
	return out
}

// SetAttr changes attributes. A truncate of a file with many extents takes several commands; the last carries the request's id.
func (s *Service) SetAttr(ctx context.Context, q *dcpb.DataSetAttrRequest) (*dcpb.DataAttrReply, error) {
	const op = "setattr"
	r, who, err := s.admit(op, q.Header)
	if err != nil {
		return nil, err
	}
	set := &command.DataSetAttr{
		Ino: q.Ino, Mode: q.Mode, Uid: q.Uid, Gid: q.Gid, Size: q.Size, Atime: q.Atime, Mtime: q.Mtime, TimesNow: q.TimesNow, Open: q.Open,
		ImageUid: q.ImageUid, ImageGid: q.ImageGid,
	}
	if q.ImageUid != nil || q.ImageGid != nil {
		if err := s.cfg.Formats.Check(dc.Format013); err != nil {
			return nil, err
		}
	}
	c := &command.DataCommand{Op: &command.DataCommand_SetAttr{SetAttr: set}}
	if q.Size != nil {
		if err := s.beforeChange(ctx, r, q.Header, c); err != nil { // before the first step
			return nil, err
		}
		s.awaitHold(r)
		if err := shrink(ctx, r, who, q.Now, set); err != nil {
			return nil, err
		}
	}
	return s.change(ctx, op, q.Header, q.Now, c)
}

// shrink cuts a file down in steps until one command can do the rest.
func shrink(ctx context.Context, r replica.Replica, who *command.DataCaller, now int64, set *command.DataSetAttr) error {
	step := &command.DataCommand{
		Version: data.FirstVersion, Caller: who, Now: now,
		Op: &command.DataCommand_SetAttr{SetAttr: &command.DataSetAttr{Ino: set.Ino, Size: set.Size, Open: set.Open}},
	}
	for wait := (backoff{}); ; {
		many := false
		err := r.View(ctx, func(rd storage.Reader) error {
			ino := file.Ino(set.Ino)
			if many = data.LoadShare(rd).Owns(ino) && data.ManyBeyond(rd, ino, set.GetSize()); many {
				in, err := data.Inode(rd, ino)
				many = err != nil || set.GetSize() <= in.Size // a file that grows keeps what fallocate has reserved
			}
			return nil
		})
		if err != nil || !many {
			return err
		}
		// Only the last command may tell the caller to go elsewhere: an earlier attempt of the request may have been applied here.
		if _, err = propose(ctx, r, r.NewID(), step); errors.Is(err, dc.WrongEpoch) {
			err = wait.pause(ctx, "truncate")
		}
		if err != nil {
			return err
		}
	}
}

// Commit publishes written data.
func (s *Service) Commit(ctx context.Context, q *dcpb.DataCommitRequest) (*dcpb.DataAttrReply, error) {
	c := &command.DataCommit{
		Ino: q.Ino, HasInline: q.HasInline, InlineOff: q.InlineOff, Inline: q.Inline, Fold: q.Fold, FoldLen: q.FoldLen, Size: q.Size,
	}
	if c.KeepSize = q.KeepSize; c.KeepSize {
		if err := s.cfg.Formats.Check(dc.Format013); err != nil {
			return nil, err
		}
	}
	if c.Disk = diskWriter(q); c.Disk != nil {
		if err := s.cfg.Formats.Check(dc.Format014); err != nil {
			return nil, err
		}
	}
	for _, b := range q.Blocks {
		c.Blocks = append(c.Blocks, &command.DataLocation{Block: b.Block, Size: b.Size, Nodes: b.Nodes})
	}
	inlineBytes := 0
	for _, p := range q.Pieces {
		piece := &command.DataPiece{Off: p.Off, Len: p.Len, Block: p.Block, BlockOff: p.BlockOff, Inline: p.Inline}
		c.Pieces, inlineBytes = append(c.Pieces, piece), inlineBytes+len(p.Inline)
	}
	if err := s.checkInline(q, inlineBytes); err != nil {
		return nil, err
	}
	if q.SetMtime != nil && s.cfg.Compact.allowed() == nil {
		c.Times = &command.DataTimes{Atime: q.SetAtime, Mtime: *q.SetMtime}
	}
	c.IfUnchanged = s.condition(q.IfVersion, q.IfCtime)
	g := dc.GroupID(q.Header.GetGroup())
	if inlineBytes > 0 && !s.admitInline(g, inlineBytes) {
		return s.refuseInline(ctx, q)
	}
	s.slowDown(ctx, g, file.Ino(q.Ino), q.Blocks)
	out, err := s.change(ctx, "write", q.Header, q.Mtime, &command.DataCommand{Op: &command.DataCommand_Commit{Commit: c}})
	if err == nil && (inlineBytes == 0 || len(q.Blocks) > 0) { // moveInline counts the inline extents that last
		s.wear(g, out.Attr, len(q.Pieces), q.Blocks...)
	}
	return out, err
}

// condition gives the revision that a request names, or nil if it names none or a replica might not know conditions.
func (s *Service) condition(version uint64, ctime int64) *command.DataRevision {
	if version == 0 || s.cfg.Formats.Check(dc.Format012) != nil {
		return nil
	}
	return &command.DataRevision{Version: version, Ctime: ctime}
}

// Append adds data at the end of a file.
func (s *Service) Append(ctx context.Context, q *dcpb.DataAppendRequest) (*dcpb.DataAttrReply, error) {
	c := &command.DataAppend{Ino: q.Ino, Inline: q.Inline, Fold: q.Fold, FoldLen: q.FoldLen}
	if b := q.Block; b != nil {
		c.Block = &command.DataLocation{Block: b.Block, Size: b.Size, Nodes: b.Nodes}
	}
	out, err := s.change(ctx, "append", q.Header, q.Mtime, &command.DataCommand{Op: &command.DataCommand_Append{Append: c}})
	if err == nil && q.Block != nil {
		g := dc.GroupID(q.Header.GetGroup())
		s.wear(g, out.Attr, 1, q.Block)
	}
	return out, err
}

// Clone makes a part of one file share the blocks of a part of another.
func (s *Service) Clone(ctx context.Context, q *dcpb.DataCloneRequest) (*dcpb.DataAttrReply, error) {
	return s.change(ctx, "clone", q.Header, q.Mtime, &command.DataCommand{Op: &command.DataCommand_Clone{Clone: &command.DataClone{
		From: q.From, FromOff: q.FromOff, To: q.To, ToOff: q.ToOff, Len: q.Len,
		IfFrom: s.condition(q.IfFromVersion, q.IfFromCtime), IfTo: s.condition(q.IfToVersion, q.IfToCtime),
	}}})
}

// Report notes what a session has open.
func (s *Service) Report(_ context.Context, q *dcpb.DataReportRequest) (*dcpb.DataReportReply, error) {
	r, _, err := s.admit("report", q.Header)
	if err != nil {
		return nil, err
	}
	s.openFiles(dc.GroupID(q.Header.GetGroup())).report(q.Session, q.Opened, q.Inos)
	share, err := shareOf(r)
	return &dcpb.DataReportReply{Groups: share.GetGroups()}, err
}

// Held tells which blocks of the caller's node are referenced and should be there.
func (s *Service) Held(ctx context.Context, q *dcpb.DataHeldRequest) (*dcpb.DataHeldReply, error) {
	out := &dcpb.DataHeldReply{}
	if len(q.Blocks) > dc.MaxScanPage {
		return nil, dc.Errorf(dc.Invalid, "held", "", "%d blocks exceed the limit of %d per request",
			len(q.Blocks), dc.MaxScanPage)
	}
	node := rpc.Principal(q.Header).Node
	_, err := s.view(ctx, "held", q.Header, func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		out.Released = data.LoadShare(rd).GetReleased()
		for _, b := range q.Blocks {
			id, err := file.ParseBlockID(b)
			if err != nil {
				return err
			}
			h, ok := data.Held(rd, id.Whole())
			here := ok && file.Names(h.Nodes, node, id)
			out.Ordered = append(out.Ordered, !here && data.AwaitsDeletion(rd, b, node))
			out.Held, out.Elsewhere = append(out.Held, here), append(out.Elsewhere, ok && !here)
		}
		return nil
	})
	return out, err
}
