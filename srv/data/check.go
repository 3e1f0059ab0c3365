package data

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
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
	// One pass over all extents counts as many blocks as fit into a part of the memory, and at least checkBlocksAtOnce.
	checkBlocksAtOnce = 1 << 20
	checkMemoryParts  = 16
	countedBlockBytes = 64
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
		return c.Check(ctx, q)
	}
	return nil, dc.Errorf(dc.Invalid, op, q.Part, "unknown part of the check")
}

func (s *Service) checkRows(ctx context.Context, r replica.Replica, q *dcpb.DataCheckRequest) (*dcpb.DataCheckReply, error) {
	out := &dcpb.DataCheckReply{}
	from := uint64(0)
	if q.Part != checkEntries && len(q.From) >= 8 {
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
			passes := referencePasses(rd, q.From)
			n, found = data.CheckReferences(rd, int(from), passes)
			if int(from)+1 < passes {
				out.Next = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, from+1), uint64(passes))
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

// referencePasses returns in how many passes the references are checked. The first pass decides, since with another
// number the later ones would leave blocks out. So the cursor has the next pass, and then that number.
func referencePasses(rd storage.Reader, cursor []byte) int {
	switch len(cursor) {
	case 16:
		return max(int(binary.BigEndian.Uint64(cursor[8:])), 1)
	case 8: // from a leader of 0.13, which in turn takes the longer cursor for none and begins again
		return data.BlockCount(rd)/checkBlocksAtOnce + 1
	}
	return data.BlockCount(rd)/max(fitInMemory(countedBlockBytes, checkMemoryParts), checkBlocksAtOnce) + 1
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
