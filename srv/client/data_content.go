package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

// Open checks that the caller may open ino with access (bits of access(2)), notes it as open on this node until [Data.Closed], and gives
// the beginning of its content.
func (d *Data) Open(ctx context.Context, ino file.Ino, access uint32) (file.Content, error) {
	number, again := d.nextOpen(ino) // before it is known from memory: a revocation tells the leader of it
	if c, known := d.cacheOf(ino).Read(ino); known {
		return c, nil
	}
	ahead := d.cacheOf(ino).WantsAhead(ino)
	var out *dcpb.DataContentReply
	cache, t, err := d.ask(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Open(ctx, &dcpb.DataOpenRequest{Header: h, Ino: uint64(ino), Access: access, Session: d.session, Opened: number, Again: again, Ahead: ahead})
		return err
	})
	if err != nil {
		d.Closed(ino)
		return file.Content{}, err
	}
	var files []file.Content
	for _, m := range out.Ahead {
		if c, err := contentOf(m); err == nil {
			files = append(files, c)
		}
	}
	cache.HeardAhead(t, out.Grant, files)
	return keepContent(cache, t, out)
}

// beginMake gives the number of an open whose inode is about to be made; endMake must follow, after the inode was noted.
func (d *Data) beginMake() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.number++
	d.making[d.number] = true
	return d.number
}

func (d *Data) endMake(number uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.making, number)
}

// nextOpen notes an open of ino and gives its number, and whether it was open here before.
func (d *Data) nextOpen(ino file.Ino) (number uint64, again bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.number++
	again = d.open[ino] > 0
	d.open[ino]++
	d.reported.Store(false)
	return d.number, again
}

// Closed takes back one Open (or Make with Open) of ino.
func (d *Data) Closed(ino file.Ino) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.open[ino]--; d.open[ino] <= 0 {
		delete(d.open, ino)
	}
}

// Report tells the leaders what is open on this node, so that they do not purge it when it is unlinked. It must be called every
// file.OpenReport, and soon after an unlinked file was closed. It does nothing while nothing is open.
func (d *Data) Report(ctx context.Context) error {
	d.mu.Lock()
	q := &dcpb.DataReportRequest{Session: d.session, Opened: d.number, Inos: make([]uint64, 0, len(d.open))}
	for ino := range d.open {
		q.Inos = append(q.Inos, uint64(ino))
	}
	for number := range d.making {
		q.Opened = min(q.Opened, number-1)
	}
	d.mu.Unlock()
	if d.reported.Load() {
		return nil
	}
	if len(q.Inos) == 0 {
		d.reported.Store(true)
	}
	err := d.report(ctx, q)
	if err != nil {
		d.reported.Store(false)
	}
	return err
}

// report tells every group all of it: a slot may have gone to any, and this node need not have heard of that.
func (d *Data) report(ctx context.Context, q *dcpb.DataReportRequest) error {
	return d.eachKnown(func(g *dataGroup) error {
		return g.query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) error {
			out, err := s.Report(ctx, &dcpb.DataReportRequest{Header: h, Session: q.Session, Opened: q.Opened, Inos: q.Inos})
			d.places.atLeast(int(out.GetGroups()))
			return err
		})
	})
}

// Content gives the content of ino from an offset on, a page of extents. It always asks: the caller knows no content, or has found that it is old.
func (d *Data) Content(ctx context.Context, ino file.Ino, from int64) (file.Content, error) {
	return d.content(ctx, ino, from, 0)
}

// Written tells which bytes of ino were changed after one version up to another, if the leader still knows.
func (d *Data) Written(ctx context.Context, ino file.Ino, after, upTo uint64) (_ []file.Range, known bool, _ error) {
	return d.WrittenExcept(ctx, ino, after, upTo, nil)
}

// WrittenExcept is [Data.Written] without the commits that have one of the ctimes. A leader before 0.15 includes them.
func (d *Data) WrittenExcept(
	ctx context.Context, ino file.Ino, after, upTo uint64, ctimes []int64,
) (_ []file.Range, known bool, _ error) {
	var out *dcpb.DataWrittenReply
	err := d.query(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Written(ctx, &dcpb.DataWrittenRequest{
			Header: h, Ino: uint64(ino), After: after, UpTo: upTo, ExceptCtimes: ctimes,
		})
		return err
	})
	if errors.Is(err, dc.Unsupported) { // the leader runs 0.12
		return nil, false, nil
	}
	var ranges []file.Range
	for _, r := range out.GetRanges() {
		ranges = append(ranges, file.Range{From: r.From, To: r.To})
	}
	return ranges, out.GetKnown(), err
}

// nearExtents are enough for most reads, and cost the leader a fiftieth of a page.
const nearExtents = 16

// Near is [Data.Content] with a few extents only, for who reads here and there in a file of many.
func (d *Data) Near(ctx context.Context, ino file.Ino, from int64) (file.Content, error) {
	return d.content(ctx, ino, from, nearExtents)
}

func (d *Data) content(ctx context.Context, ino file.Ino, from int64, limit uint32) (file.Content, error) {
	var out *dcpb.DataContentReply
	cache, t, err := d.ask(ctx, ino, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
		out, err = s.Content(ctx, &dcpb.DataContentRequest{Header: h, Ino: uint64(ino), From: from, Limit: limit})
		return err
	})
	if err != nil {
		return file.Content{}, err
	}
	return keepContent(cache, t, out)
}

func keepContent(cache *holder.Cache, t holder.Ticket, out *dcpb.DataContentReply) (file.Content, error) {
	c, err := contentOf(out)
	if err == nil {
		cache.Heard(t, out.Grant, c.Attr, &c)
	}
	return c, err
}

func contentOf(out *dcpb.DataContentReply) (file.Content, error) {
	c := file.Content{Attr: out.Attr.FileAttr(), InlineOff: out.InlineOff, Inline: out.Inline, From: out.From, To: out.To, Few: out.Few}
	for _, e := range out.Extents {
		id, err := file.ParseBlockID(e.Block)
		if err != nil {
			return c, err
		}
		x := file.Extent{Off: e.Off, Len: e.Len, Block: id, BlockOff: e.BlockOff, Inline: e.Inline}
		x.Nodes = dc.ConvertIDs[dc.NodeID](e.Nodes)
		c.Extents = append(c.Extents, x)
	}
	return c, nil
}

// Commit publishes written data. dc.Conflict if inline data does not fit the inode and must go into a block. After dc.Unavailable the
// outcome is unknown: the same change may be made again, with new blocks.
func (d *Data) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	out, err := d.commit(ctx, c, commitRequest(c))
	return out.GetAttr().FileAttr(), err
}

// CommitTimes is [Data.Commit], and sets the times of a as well, of which Mtime must be given, if that can be done in one command: set tells.
func (d *Data) CommitTimes(ctx context.Context, c file.Commit, a file.SetAttr) (_ file.Attr, set bool, err error) {
	q := commitRequest(c)
	q.Mtime, q.SetAtime, q.SetMtime = cmp.Or(c.Mtime, d.now()), a.Atime, a.Mtime
	out, err := d.commit(ctx, c, q)
	return out.GetAttr().FileAttr(), out.GetTimesSet(), err
}

func commitRequest(c file.Commit) *dcpb.DataCommitRequest {
	q := &dcpb.DataCommitRequest{
		Ino: uint64(c.Ino), HasInline: c.Inline != nil, InlineOff: c.InlineOff, Inline: c.Inline, Fold: c.Fold, FoldLen: c.FoldLen,
		Size: c.Size, Mtime: c.Mtime, IfVersion: c.IfUnchanged.Version, IfCtime: c.IfUnchanged.Ctime,
		KeepSize: c.KeepSize, DiskMade: c.DiskMade,
	}
	for _, l := range c.Blocks {
		if len(l.Inline) == 0 {
			q.Blocks = append(q.Blocks, locationMessage(l))
		}
	}
	blocks := c.BlocksByID()
	for _, p := range c.Pieces {
		m := &dcpb.DataPiece{Off: p.Off, Len: p.Len, BlockOff: p.BlockOff, Inline: blocks[p.Block].InlineOf(p)}
		if !p.Block.IsZero() {
			m.Block = p.Block.Bytes()
		}
		q.Pieces = append(q.Pieces, m)
	}
	return q
}

func (d *Data) commit(ctx context.Context, c file.Commit, q *dcpb.DataCommitRequest) (*dcpb.DataAttrReply, error) {
	q.DiskToken = file.DiskToken(dc.FenceOf(ctx), c.Ino)
	own, out, err := d.change(ctx, []file.Ino{c.Ino}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		for _, l := range c.Blocks {
			if err := l.Timely(h.IssuedMs); err != nil {
				return nil, err
			}
		}
		q.Header = h
		return s.Commit(ctx, q)
	})
	a := out.GetAttr().FileAttr()
	own.End(out, err, func(before *file.Content) *file.Content { return before.After(&c, a) })
	return out, err
}

// Append adds data at the end of a file and tells where that was. dc.Conflict as for Commit. After dc.Unavailable the outcome is unknown, and
// to append again might do it twice.
func (d *Data) Append(ctx context.Context, a file.Append) (at file.Attr, off int64, err error) {
	q := &dcpb.DataAppendRequest{Ino: uint64(a.Ino), Inline: a.Inline, Fold: a.Fold, FoldLen: a.FoldLen, Mtime: a.Mtime}
	if !a.Block.Block.IsZero() {
		q.Block = locationMessage(a.Block)
	}
	own, out, err := d.change(ctx, []file.Ino{a.Ino}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		if err := a.Block.Timely(h.IssuedMs); err != nil {
			return nil, err
		}
		q.Header = h
		return s.Append(ctx, q)
	})
	own.End(out, err, nil)
	return out.GetAttr().FileAttr(), out.GetOffset(), err
}

func locationMessage(l file.Location) *dcpb.DataLocation {
	return &dcpb.DataLocation{Block: l.Block.Bytes(), Size: uint32(l.Bytes), Nodes: dc.ConvertIDs[uint64](l.Nodes)}
}

// HeldBlocks tells what the metadata know of blocks on this node. Any group may have them, and two while a slot moves: no answer of one is no answer.
func (d *Data) HeldBlocks(ctx context.Context, ids []file.BlockID) ([]file.Hold, error) {
	ctx = dc.WithPrincipal(ctx, dc.System(d.c.Node())) // whoever's order made this node ask
	answers, err := askEveryGroup(ctx, d, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataHeldReply, error) {
		return s.Held(ctx, &dcpb.DataHeldRequest{Header: h, Blocks: blockBytes(ids)})
	})
	if err != nil {
		return nil, err
	}
	all := make([]file.Hold, len(ids))
	for _, out := range answers {
		holds, err := holdsOf(out, ids)
		if err != nil {
			return nil, err
		}
		for i, h := range holds {
			if slices.Index(byCaution, h) > slices.Index(byCaution, all[i]) {
				all[i] = h
			}
		}
	}
	return all, nil
}

// StoredBlocks calls page, one call at a time, with blocks that the groups say this node should have. It leaves out
// those of a group that fails or cannot list them, so only [Data.HeldBlocks] can tell that a block is not needed.
func (d *Data) StoredBlocks(ctx context.Context, page func([]file.BlockID)) {
	ctx = dc.WithPrincipal(ctx, dc.System(d.c.Node()))
	if _, err := d.first().state(ctx, false); err != nil { // it tells how many groups there are
		return
	}
	for i := range d.places.count() {
		for after := []byte(nil); ; {
			var out *dcpb.DataStoredReply
			err := d.groups[i].query(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
				out, err = s.Stored(ctx, &dcpb.DataStoredRequest{Header: h, After: after})
				return err
			})
			if err != nil {
				break
			}
			ids := make([]file.BlockID, 0, len(out.Blocks))
			for _, raw := range out.Blocks {
				if id, err := file.ParseBlockID(raw); err == nil {
					ids = append(ids, id)
				}
			}
			if page(ids); bytes.Compare(out.Next, after) <= 0 {
				break
			}
			after = out.Next
		}
	}
}

// byCaution orders what groups say of a copy; the last counts. One group's order to delete it does not keep another from naming it.
var byCaution = []file.Hold{file.Ordered, file.Elsewhere, file.Here}

func holdsOf(out *dcpb.DataHeldReply, ids []file.BlockID) ([]file.Hold, error) {
	if len(out.Held) != len(ids) {
		return nil, dc.Errorf(dc.Internal, "held", "", "%d answers for %d blocks", len(out.Held), len(ids))
	}
	holds := make([]file.Hold, len(ids))
	for i, here := range out.Held {
		switch {
		case here:
			holds[i] = file.Here
		case len(out.Ordered) == len(ids) && out.Ordered[i]:
			holds[i] = file.Ordered
		case len(out.Elsewhere) == len(ids) && out.Elsewhere[i]: // an earlier version does not tell
			holds[i] = file.Elsewhere
		}
	}
	return holds, nil
}

// Clone makes a part of one file share the blocks of a part of another and tells how many bytes it did that with, and the attributes of c.To then. It stops early
// at the end of c.From, before bytes that lie in no block (0 if those come first: copy them), or after a bounded number of extents.
// dc.Unsupported for files of two slots, which may come to be in two groups: copy them.
func (d *Data) Clone(ctx context.Context, c file.Clone) (n int64, to file.Attr, err error) {
	if d.inDifferentSlots(c.From, c.To) {
		return 0, to, dc.Errorf(dc.Unsupported, "clone", c.To.String(),
			"the files are in different slots; copy the data instead")
	}
	q := &dcpb.DataCloneRequest{From: uint64(c.From), FromOff: c.FromOff, To: uint64(c.To), ToOff: c.ToOff, Len: c.Len, Mtime: c.Mtime}
	q.IfFromVersion, q.IfFromCtime = c.IfFrom.Version, c.IfFrom.Ctime
	q.IfToVersion, q.IfToCtime = c.IfTo.Version, c.IfTo.Ctime
	own, out, err := d.change(ctx, []file.Ino{c.To, c.From}, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (*dcpb.DataAttrReply, error) {
		q.Header = h
		return s.Clone(ctx, q)
	})
	own.End(out, err, nil)
	return out.GetOffset(), out.GetAttr().FileAttr(), err
}
