package data

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// The parts of a check, in their order. Entries come before inodes, so that a repair takes no file for lost that has a name which it does not know of.
const (
	checkEntries    = "entries"
	checkInodes     = "inodes"
	checkReferences = "references"
	checkBlocks     = "blocks"
)

// CheckParts lists them.
func CheckParts() []string { return []string{checkEntries, checkInodes, checkReferences, checkBlocks} }

const (
	checkPage = 256
	// Of names that lie in two groups, so many are asked about at once, and each so often before it counts as wrong.
	halvesAtOnce = 16
	halvesAsked  = 4
	// checkBlocksAtOnce is how many blocks one pass over all extents counts.
	checkBlocksAtOnce = 1 << 20
)

// Check checks a page of a part. Each page is of one moment, so what changes meanwhile is not taken for wrong.
func (s *Service) Check(ctx context.Context, q *dcpb.DataCheckRequest) (*dcpb.DataCheckReply, error) {
	const op = "data check"
	c, err := s.caring(op, q.Header)
	if err != nil {
		return nil, err
	}
	r, err := s.cfg.Replicas.Leading(dc.GroupID(q.Header.GetGroup()))
	if err != nil {
		return nil, err
	}
	switch q.Part {
	case checkInodes, checkEntries, checkReferences:
		return s.checkRows(ctx, r, q)
	case CheckFiles:
		return checkFiles(ctx, r, q.From)
	case checkBlocks:
		if c == nil {
			return nil, dc.Errorf(dc.Unsupported, op, "", "the replication manager is not running on this node")
		}
		return c.check(ctx, q)
	}
	return nil, dc.Errorf(dc.Invalid, op, q.Part, "unknown part of the check")
}

func (s *Service) checkRows(ctx context.Context, r replica.Replica, q *dcpb.DataCheckRequest) (*dcpb.DataCheckReply, error) {
	out := &dcpb.DataCheckReply{}
	from := uint64(0)
	if q.Part != checkEntries && len(q.From) == 8 {
		from = binary.BigEndian.Uint64(q.From)
	}
	var found []data.Finding
	err := r.View(ctx, func(rd storage.Reader) error {
		var n int
		switch q.Part {
		case checkInodes:
			var next file.Ino
			if next, n, found = data.CheckInodes(rd, file.Ino(from), checkPage); next != 0 {
				out.Next = binary.BigEndian.AppendUint64(nil, uint64(next))
			}
		case checkEntries:
			out.Next, n, found = data.CheckEntries(rd, q.From, checkPage)
		case checkReferences:
			parts := data.BlockCount(rd)/checkBlocksAtOnce + 1
			n, found = data.CheckReferences(rd, int(from), parts)
			if int(from)+1 < parts {
				out.Next = binary.BigEndian.AppendUint64(nil, from+1)
			}
		}
		out.Checked = uint64(n)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if found, err = s.confirm(ctx, found); err != nil {
		return nil, err
	}
	for i, f := range found {
		told := &dcpb.DataFinding{What: f.What, Where: f.Where, Text: f.Text}
		switch {
		case !q.Repair || f.Mend == nil:
		case i > 0 && f.Mend == found[i-1].Mend:
			told.Mended = out.Findings[i-1].Mended
		default:
			if err := s.mend(ctx, r, f.Mend, told); err != nil {
				return nil, err
			}
		}
		out.Findings = append(out.Findings, told)
	}
	return out, nil
}

// confirm leaves out the findings that other groups refute. Each directory whose parent is in another group comes by
// here, and a loop through several groups has such a directory.
func (s *Service) confirm(ctx context.Context, found []data.Finding) ([]data.Finding, error) {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(halvesAtOnce)
	refuted := make([]bool, len(found))
	for i, f := range found {
		if f.Unless != nil {
			g.Go(func() (err error) {
				refuted[i], err = s.whole(ctx, *f.Unless)
				if n := f.Unless.Name; err == nil && refuted[i] && f.Unless.Entry && n.Type == file.Dir {
					var loop bool
					if loop, err = s.inLoop(ctx, file.Ino(n.Ino)); loop {
						refuted[i], found[i].Text = false, "the directory lies in itself"
					}
				}
				return err
			})
		}
	}
	err := g.Wait()
	var rest []data.Finding
	for i, f := range found {
		if !refuted[i] {
			rest = append(rest, f)
		}
	}
	return rest, err
}

// whole tells whether a name has both halves or none. They cannot be read at one moment, and the name may come and go meanwhile: so it is wrong only
// if it is found so again and again.
func (s *Service) whole(ctx context.Context, other data.Half) (bool, error) {
	n := other.Name
	for i := range 2 * halvesAsked {
		own := i%2 == 1
		known, err := s.cfg.Groups.Knows(ctx, &dcpb.DataKnowsRequest{Dir: n.Dir, Name: n.Name, Ino: n.Ino, Type: n.Type, Entry: other.Entry != own})
		if err != nil || known != own {
			return true, err
		}
	}
	return false, nil
}

// Knows tells whether this group's half of a name is there.
func (s *Service) Knows(ctx context.Context, q *dcpb.DataKnowsRequest) (*dcpb.DataKnowsReply, error) {
	const op = "data check"
	if _, err := s.caring(op, q.Header); err != nil {
		return nil, err
	}
	out, half := &dcpb.DataKnowsReply{}, data.Half{Name: &command.DataName{Dir: q.Dir, Name: q.Name, Ino: q.Ino, Type: q.Type}, Entry: q.Entry}
	_, err := s.viewOf(ctx, op, q.Header, uint64(half.Holder()), func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		out.Known = data.Knows(rd, half)
		return nil
	})
	return out, err
}

// mend proposes a repair, and notes in its finding what came of it. While that may not be done yet the check goes on, for blocks can be mended nevertheless.
func (s *Service) mend(ctx context.Context, r replica.Replica, m *command.DataRepair, f *dcpb.DataFinding) error {
	if err := s.cfg.Repairs(); err != nil {
		f.Text += "; " + err.Error()
		return nil
	}
	c := &command.DataCommand{
		Version: data.TreeVersion, Now: time.Now().UnixNano(), Op: &command.DataCommand_Repair{Repair: m},
	}
	if m.Quota != nil { // only a finalized cluster has quotas
		c.Version = data.WritebackVersion
	}
	res, err := s.across(ctx, r, nil, c, r.NewID())
	if errors.Is(err, dc.WrongEpoch) {
		f.Text += "; it was being changed or moved, so it is left for the next check"
		return nil
	}
	if err != nil {
		return err
	}
	f.Mended = res.Mended
	s.cfg.Log.Warn("found inconsistent file metadata",
		"group", r.Group(), "where", f.Where, "what", f.Text, "mended", f.Mended)
	return nil
}

// check compares a page of blocks with what the nodes have, and has what is wrong looked at if that is asked for.
func (c *care) check(ctx context.Context, q *dcpb.DataCheckRequest) (*dcpb.DataCheckReply, error) {
	var from file.BlockID
	if len(q.From) > 0 {
		var err error
		if from, err = file.ParseBlockID(q.From); err != nil {
			return nil, err
		}
	}
	limit := scanPage
	if q.Read {
		limit = file.MaxFetch // so many are read within one answer's time
	}
	members, page, err := c.heardPage(ctx, from, limit)
	if err != nil {
		return nil, err
	}
	corrupt := map[file.BadCopy]bool{}
	if q.Read {
		c.readAll(ctx, page, corrupt)
		if err := c.markDeleted(page); err != nil {
			return nil, err
		}
	}
	out := &dcpb.DataCheckReply{Checked: uint64(len(page))}
	if len(page) == limit {
		out.Next = page[limit-1].Block.Bytes()
	}
	for _, h := range page {
		if fs := findings(members, h, corrupt); len(fs) > 0 && !h.deleted {
			out.Findings = append(out.Findings, fs...)
			if q.Repair {
				c.note(h.Block, 0)
				for _, n := range h.bad {
					c.note(h.Block, n)
				}
			}
		}
	}
	return out, nil
}

// heardPage is page for a check. A new leader waits a while for nodes that it has not heard from: all may just have started. It does so once in its term and not
// for each page, as they may also be down.
func (c *care) heardPage(ctx context.Context, from file.BlockID, limit int) (map[dc.NodeID]Member, []held, error) {
	for {
		members, late := c.view.Load().members, time.Since(c.began) > hearWithin
		page, err := c.page(ctx, members, from, nil, limit)
		doubt := members == nil || slices.ContainsFunc(page, func(h held) bool { return inDoubt(members, h) })
		if err != nil || !doubt || late {
			return members, page, err
		}
		if !retry.Sleep(ctx, c.cfg.Every/4) {
			return nil, nil, dc.Wrap(ctx.Err(), "data check", "")
		}
	}
}

// inDoubt tells whether no node has said that it has a good copy of a block, and one that may have has not been heard from.
func inDoubt(members map[dc.NodeID]Member, h held) bool {
	return !h.deleted && len(h.up) == 0 && len(keep(members, h)) > 0
}

// readAll has the nodes read the blocks of a page.
func (c *care) readAll(ctx context.Context, page []held, corrupt map[file.BadCopy]bool) {
	asked := map[dc.NodeID][]int{}
	for i, h := range page {
		for _, n := range h.up {
			asked[n] = append(asked[n], i)
		}
	}
	for n, which := range asked {
		ids := make([]file.BlockID, len(which))
		for i, at := range which {
			ids[i] = page[at].Block
		}
		each, err := c.cfg.Stores.VerifyBlocks(ctx, n, ids)
		if err != nil {
			continue
		}
		for i, at := range which {
			if h := &page[at]; each[i] != nil {
				corrupt[file.BadCopy{Block: h.Block, Node: n}] = dc.KindOf(each[i]) == dc.Corrupt
				h.up, h.bad = drop(h.up, n), append(h.bad, n)
			}
		}
	}
}

func findings(members map[dc.NodeID]Member, h held, corrupt map[file.BadCopy]bool) (all []*dcpb.DataFinding) {
	find := func(what, format string, args ...any) {
		all = append(all, &dcpb.DataFinding{What: what, Where: "block " + h.Block.String(), Text: fmt.Sprintf(format, args...)})
	}
	name := func(n dc.NodeID) string {
		if m := members[n]; m.Name != "" {
			return m.Name
		}
		return n.String()
	}
	for _, n := range h.bad {
		if corrupt[file.BadCopy{Block: h.Block, Node: n}] {
			find("corrupt", "the copy on %s is damaged", name(n))
		} else {
			find("missing", "%s should have a copy, but does not", name(n))
		}
	}
	keep := keep(members, h)
	staying, wanted := 0, h.Layout.Replicas()
	for _, m := range members {
		if !m.gone() && !m.Drain {
			staying++
		}
	}
	switch {
	case inDoubt(members, h) && h.unasked != nil:
		find("unasked", "it is unknown whether it has a good copy: %v", h.unasked)
	case inDoubt(members, h):
		find("unasked",
			"it is unknown whether it has a good copy: %d of its nodes, such as %s, have not been heard from",
			len(keep), name(keep[0]))
	case len(h.up) == 0:
		find("lost", "no node has a good copy, except perhaps a dead or removed one")
	case len(keep) < min(staying, wanted) && len(h.bad) == 0:
		find("few", "it has %d copies, but should have %d", len(keep), min(staying, wanted))
	case len(h.Nodes) > wanted && !slices.ContainsFunc(h.Nodes, func(n dc.NodeID) bool { return !members[n].Up }):
		find("surplus", "it has %d copies, but should have %d", len(h.Nodes), wanted)
	}
	return all
}
