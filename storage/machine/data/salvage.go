package data

import (
	"fmt"
	"iter"
	"path"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
)

// A salvage repairs the data groups of a damaged backup (docs/design/restore.md#damage). It acts only on rows that are
// absent and in a gap, so that a move which the cut has left half done stays for the first leaders.
type salvage struct {
	groups []edit.Group // by number
	layout Layout
	now    int64 // also the time of birth of the inodes that it makes
	report edit.Report

	passes       []*edit.Pass // of the current step
	lostAndFound file.Ino     // 0 until it is needed
	sharesLost   map[dc.GroupID]bool

	snapshots   []*command.DataSnapshot // by id
	maxTags     map[dc.GroupID]uint64   // no later snapshot has had a version in the group
	recordsLost bool                    // the catalog may lack snapshots
	relisted    bool                    // the catalog and the lists have been written again
}

// Salvage makes the states of all data groups, in the order of their numbers, consistent, and reports the files that
// have lost something. sizes yields the blocks that the backup has, in order. now is in Unix nanoseconds. [Restore]
// must follow.
func Salvage(groups []edit.Group, sizes iter.Seq2[file.BlockID, int], now int64, floor uint64, report edit.Report) {
	s := &salvage{groups: groups, now: now, report: report, sharesLost: map[dc.GroupID]bool{}}
	if !slices.ContainsFunc(groups, func(g edit.Group) bool { return g.Gaps.Under([]byte{0, 0}) }) {
		return
	}
	s.step(s.skipInodeNumbers)
	s.findLayout(floor)
	s.step(s.settleLoans)
	if s.touches(kindDentry) {
		s.step(s.restoreEntries)
	}
	if s.touches(kindInode) {
		s.step(s.reviveNamed)
		s.step(s.reviveNameless)
	}
	s.salvageSnapshots()
	s.step(s.checkEntries)
	s.step(s.checkInodes)
	s.step(s.dropLeftovers)
	s.step(s.recount)
	for _, g := range groups {
		if touches(g.Gaps, kindBlock, kindExtent, kindVersion) || s.relisted {
			recountBlocks(g, sizes)
		}
	}
}

func touches(gaps storage.Gaps, kinds ...byte) bool {
	return slices.ContainsFunc(kinds, func(kind byte) bool { return gaps.Under(key(kind, 0)) })
}

func (s *salvage) touches(kinds ...byte) bool {
	return slices.ContainsFunc(s.groups, func(g edit.Group) bool { return touches(g.Gaps, kinds...) })
}

// step calls each for every group. They all read the state before the step.
func (s *salvage) step(each func(*edit.Pass)) {
	edit.Over(s.groups, func(passes []*edit.Pass) {
		s.passes = passes
		for _, p := range passes {
			each(p)
		}
	})
}

// of returns the group that has an inode.
func (s *salvage) of(ino file.Ino) *edit.Pass {
	return s.passes[min(s.layout.GroupOfInode(ino), len(s.passes)-1)]
}

// skipInodeNumbers keeps the numbers of lost inodes from being used again, since snapshots and jobs may name them.
func (s *salvage) skipInodeNumbers(p *edit.Pass) {
	if !p.Lost(usageKey()) {
		return
	}
	u := loadUsage(p)
	for _, other := range s.passes {
		u.Seq = max(u.Seq, loadUsage(other).Seq, lastSeq(other))
		for _, snapshot := range SnapshotList(other).All {
			u.Seq = max(u.Seq, snapshot.LastSeq)
		}
	}
	u.Seq += skippedInodes
	p.Set(usageKey(), encode(u))
}

// findLayout gives a group that has lost its share the one that follows from the others'.
func (s *salvage) findLayout(floor uint64) {
	for number, g := range s.groups {
		edit.Over(s.groups, func(passes []*edit.Pass) {
			p := passes[number]
			if p.Lost(epochKey()) {
				p.Set(epochKey(), encode(&command.DataLocks{Epoch: floor}))
			}
			if !p.Lost(shareKey()) {
				return
			}
			s.sharesLost[g.ID] = true
			l := MergeLayouts(edit.States(passes, g.ID))
			if l.share.Spread() {
				l.share.Groups = max(l.share.Groups, uint32(len(s.groups)))
				g.Do(func(tx storage.Tx) { Recover(tx, number, l, floor) })
			} else if number > 0 && len(lastOfSlots(p)) > 0 {
				g.Fail(dc.Errorf(dc.Corrupt, "", "", "no data group has the record of which files are in which group"))
			}
		})
	}
	edit.Over(s.groups, func(passes []*edit.Pass) {
		s.layout, s.passes = MergeLayouts(edit.States(passes, 0)), passes
	})
}

// settleLoans ends the changes between groups as the first leaders would, so that the repairs see their outcome.
func (s *salvage) settleLoans(p *edit.Pass) {
	const halfDone = "was being created, renamed or removed, which may be half done"
	for _, loan := range LoadShare(p).GetLoans() {
		if int(loan.Home) >= len(s.passes) {
			continue
		} else if s.passes[loan.Home].Lost(decidedKey(loan.Id)) {
			for _, ino := range loan.Inos {
				s.report(s.path(file.Ino(ino)), halfDone)
			}
			continue
		}
		settle, decided := Decision(s.passes[loan.Home], loan.Id)
		if !decided {
			settle = &command.DataSettle{Id: loan.Id}
		}
		for _, r := range settle.Rows {
			if _, newest := listHead(p); newest != nil && versioned(r.Key) && p.Lost(r.Key) {
				s.report(s.path(inoIn(r.Key)), "was being changed, and may be incomplete in snapshots")
				break
			}
		}
		g := s.groups[slices.Index(s.passes, p)]
		g.Do(func(tx storage.Tx) {
			_, err := applyCommand(tx, encode(&command.DataCommand{
				Version: newest, Now: s.now, Caller: &command.DataCaller{},
				Op: &command.DataCommand_Settle{Settle: settle},
			}), nil)
			g.Fail(err)
		})
	}
	for _, id := range Decided(p) {
		settle, _ := Decision(p, id)
		for _, r := range settle.Rows { // a lender without its share has forgotten its loans
			if ino, ok := ownerOf(r.Key); ok && s.sharesLost[s.of(ino).ID] {
				s.report(s.path(ino), halfDone)
			}
		}
	}
}

// path returns a name of an inode. Where the way up ends, it begins with the number of an inode.
func (s *salvage) path(ino file.Ino) string {
	name := ""
	for ino != file.Root && len(name) <= maxPathBytes {
		in, ok := loadInode(s.of(ino), ino)
		if !ok || in.Parent == noParent {
			break
		} else if IsTrash(in) {
			in.Name = []byte(controlName + "/" + file.TrashName)
		}
		name, ino = path.Join(string(in.Name), name), file.Ino(in.Parent)
	}
	if ino != file.Root {
		return path.Join(fmt.Sprintf("/dc/data/(inode %d)", uint64(ino)), name)
	}
	return path.Join("/dc/data", name)
}

// paths returns all names of an inode of p.
func (s *salvage) paths(p *edit.Pass, ino file.Ino) []string {
	all := []string{s.path(ino)}
	for _, l := range backLinks(p, ino) {
		if name := path.Join(s.path(l.dir), string(l.name)); name != all[0] {
			all = append(all, name)
		}
	}
	return all
}

// recount sets the sums of a group and of its quotas. Memory grows with the quotas, as that of a check does.
func (s *salvage) recount(p *edit.Pass) {
	u, share, counts := loadUsage(p), LoadShare(p), map[string]*command.DataQuotaCount{}
	countOf := func(k []byte) *command.DataQuotaCount {
		if counts[string(k)] == nil {
			counts[string(k)] = &command.DataQuotaCount{}
		}
		return counts[string(k)]
	}
	u.Inodes, u.Bytes = 0, 0
	for k, v := range p.Scan(prefix(key(kindInode, 0))) {
		in := &command.DataInode{}
		if decode("inode", v, in); inoOf(in) != file.Root {
			u.Inodes++
		}
		u.Bytes += in.Allocated
		countInode(v, share.SlotOf(inoIn(k)), 1, countOf)
	}
	p.Set(usageKey(), encode(u))
	p.DeleteAll(after(quotasUsedKey(), quotasUsedKey()))
	for k, count := range counts {
		if p.Set(quotasUsedKey(), nil); count.SizeVT() > 0 {
			p.Set([]byte(k), encode(count))
		}
	}
}

// recountBlocks makes the block rows follow from the extents.
func recountBlocks(g edit.Group, sizes iter.Seq2[file.BlockID, int]) {
	blocks := prefix(key(kindBlock, 0))
	g.Each(blocks, func(tx storage.Tx, k, value []byte) {
		row := &command.DataBlock{}
		decode("block", value, row)
		row.Refs, row.Layouts = 0, nil
		tx.Set(k, encode(row))
	})
	for _, kind := range []byte{kindExtent, kindVersion} {
		g.Each(prefix(key(kind, 0)), func(tx storage.Tx, k, value []byte) {
			if e, ok := extentIn(k, value); ok {
				var counted blockRows
				counted.countExtent(tx, e, 1)
				row := counted.rows[string(e.block)].row
				if row.Size = max(row.Size, uint32(e.blockOff+e.len)); e.coding != 0 && row.WrittenMs == 0 {
					row.WrittenMs = tx.Clock()
				}
				tx.Set(blockKey(e.block), encode(row))
			}
		})
	}
	next, stop := iter.Pull2(sizes)
	defer stop()
	id, size, more := next()
	g.Each(blocks, func(tx storage.Tx, k, value []byte) {
		row := &command.DataBlock{}
		decode("block", value, row)
		own, err := file.ParseBlockID(k[prefixBytes:])
		g.Fail(err)
		for more && id.Compare(own) < 0 {
			id, size, more = next()
		}
		if row.Refs == 0 {
			tx.Delete(k)
		} else if len(row.Nodes) == 0 && more && id == own && uint32(size) > row.Size { // extents may not use its end
			row.Size = uint32(size)
			tx.Set(k, encode(row))
		}
	})
}
