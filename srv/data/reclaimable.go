package data

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

const (
	// maxSharedPage is how many shared blocks and inodes a page names. It takes further ones to be freed.
	maxSharedPage = 16_384
	// maxDivided is about how many extents of a file other groups are asked. They are taken to share no further ones.
	maxDivided = 1 << 20
	// allParts is the sum of all parts of something, less what rounding can lose.
	allParts = 1 - 1e-9
	// openPrefix and a number are the key by which a page names a file that it has left out because it is open. That has
	// no part of anything, so leaders before 0.15 ignore it.
	openPrefix = "open inode "
)

// Reclaimable tells another group's leader what deleting a page of a tree would free.
func (s *Service) Reclaimable(ctx context.Context, q *dcpb.DataTallyRequest) (*dcpb.DataReclaimableReply, error) {
	const op = "trash"
	r, _, err := s.admitTo(dc.VerbAdmin, op, q.Header)
	if err != nil {
		return nil, err
	}
	if len(q.Stops) == 0 || len(q.Stops) > file.TallyPage {
		return nil, dc.Errorf(dc.Invalid, op, "", "%d stops, allowed are 1 to %d", len(q.Stops), file.TallyPage)
	}
	return s.newCollector(r, &unreviewed{}).reclaimable(ctx, q.Stops)
}

// reclaimable looks at a page from the last stop on. It returns dc.WrongEpoch if that is not this group's to read.
func (c *collector) reclaimable(ctx context.Context, stops []*dcpb.DataStop) (*dcpb.DataReclaimableReply, error) {
	out := &dcpb.DataReclaimableReply{}
	var files []file.Ino
	var list *command.DataSnapshotList
	var split bool
	var refs []data.Reference // to be counted
	err := c.r.Local(func(rd storage.Reader) error {
		if last := file.Ino(stops[len(stops)-1].Ino); !data.LoadShare(rd).Free(last) {
			return data.NotFree(last)
		}
		t := data.Tally{File: func(in *command.DataInode) { files = append(files, file.Ino(in.Ino)) }}
		out.Rest, list = stopMessages(t.Walk(rd, stopsOf(stops), file.TallyPage)), data.SnapshotList(rd)
		split = len(data.LoadShare(rd).GetSplits()) > 0
		return nil
	})
	if err != nil {
		return nil, err
	}
	shared := map[string]*dcpb.DataSharedSpace{}
	count := func() error {
		err := c.divideAmongGroups(ctx, refs)
		for _, ref := range refs {
			out.Bytes += addReference(shared, ref)
		}
		refs = refs[:0]
		return err
	}
	for _, ino := range files {
		if c.s.openFiles(c.r.Group()).isOpen(ino) {
			key := strconv.AppendUint([]byte(openPrefix), uint64(ino), 10)
			out.Shared = append(out.Shared, &dcpb.DataSharedSpace{Key: key})
			continue
		}
		review := &data.Review{}
		if len(list.All) > 0 {
			if review, err = c.place(ctx, data.Kept{Ino: ino}, list); err != nil {
				return nil, err
			}
		}
		if review == nil { // it is being changed
			continue
		}
		err = c.r.Local(func(rd storage.Reader) error {
			for ref := range data.References(rd, ino, review.Within) {
				if split && len(refs) < maxDivided {
					refs = append(refs, ref)
				} else {
					out.Bytes += addReference(shared, ref)
				}
			}
			return ctx.Err()
		})
		if err == nil && len(refs) >= dc.MaxScanPage {
			err = count()
		}
		if err != nil {
			return nil, err
		}
	}
	if err := count(); err != nil {
		return nil, err
	}
	for _, space := range shared {
		out.Shared = append(out.Shared, space)
	}
	return out, nil
}

// A locator is a [Groups] that can tell which groups refer to blocks. client.Data is one.
type locator interface {
	LocateByGroup(ctx context.Context, ids []file.BlockID) ([][][]dc.NodeID, error)
}

// divideAmongGroups lowers the parts of references to blocks that other groups refer to as well, as after a split.
func (c *collector) divideAmongGroups(ctx context.Context, refs []data.Reference) error {
	groups, ok := c.s.cfg.Groups.(locator)
	if !ok {
		return nil
	}
	for some := range slices.Chunk(refs, dc.MaxScanPage) {
		if c.unlocated != nil {
			return c.unlocated
		}
		ids := make([]file.BlockID, len(some))
		for i, ref := range some {
			ids[i], _ = file.ParseBlockID([]byte(ref.Key)) // the key of an inode gives an id that no group knows
		}
		bounded, cancel := context.WithTimeout(asSystem(ctx), askTimeout)
		lists, err := groups.LocateByGroup(bounded, ids)
		if cancel(); err != nil {
			c.unlocated = err
			return err
		}
		for i := range some {
			some[i].Part /= float64(max(len(lists[i]), 1))
		}
	}
	return nil
}

// addReference notes a reference that would end, and returns the bytes that this frees.
func addReference(shared map[string]*dcpb.DataSharedSpace, ref data.Reference) (freedBytes int64) {
	space := shared[ref.Key]
	if space == nil && (ref.Part >= allParts || len(shared) == maxSharedPage) {
		return int64(ref.Part * float64(ref.Bytes))
	}
	if space == nil {
		space = &dcpb.DataSharedSpace{Key: []byte(ref.Key), Bytes: ref.Bytes}
		shared[ref.Key] = space
	}
	if space.Part += ref.Part; space.Part < allParts {
		return 0
	}
	delete(shared, ref.Key)
	return ref.Bytes
}

// openFileOf returns the open file that m names, if it is of that kind.
func openFileOf(m *dcpb.DataSharedSpace) (ino uint64, ok bool) {
	number, ok := strings.CutPrefix(string(m.Key), openPrefix)
	if !ok {
		return 0, false
	}
	ino, err := strconv.ParseUint(number, 10, 64)
	return ino, err == nil
}
