package data

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
)

// maxReportedRanges of a file are named. The last one then reaches to the end of all others.
const maxReportedRanges = 16

// maxUnreadableBytes of a file are made unreadable, with an extent for each block's worth.
const maxUnreadableBytes = 1 << 44

// LostRanges yields the bytes of a file in which it has lost extents, in order. They may include holes.
func LostRanges(rd storage.Reader, in *command.DataInode, gaps storage.Gaps) iter.Seq[file.Range] {
	return func(yield func(file.Range) bool) {
		ino := inoOf(in)
		extents := prefix(inoKey(kindExtent, ino, 0))
		if !gaps.Under(extents.Start) {
			return
		}
		var count uint64
		for range rd.Scan(extents) {
			count++
		}
		hole := func(from, to int64) bool {
			to = min(to, in.Size)
			keys := storage.Span{Start: extentKey(ino, from), End: extentKey(ino, to)}
			return from >= to || len(gaps.Within(keys)) == 0 || yield(file.Range{From: from, To: to})
		}
		if count >= in.Extents {
			return
		}
		var end int64
		for k, v := range rd.Scan(extents) {
			e := loadExtent(k, v)
			if !hole(end, e.off) {
				return
			}
			end = e.end()
		}
		hole(end, in.Size)
	}
}

// LostXattrs tells whether a file has lost extended attributes.
func LostXattrs(rd storage.Reader, in *command.DataInode, gaps storage.Gaps) bool {
	return gaps.Under(inoKey(kindXattr, inoOf(in), 0)) && xattrBytes(rd, inoOf(in)) < in.XattrBytes
}

func xattrBytes(rd storage.Reader, ino file.Ino) (n uint32) {
	p := inoKey(kindXattr, ino, 0)
	for k := range rd.Scan(prefix(p)) {
		n += uint32(len(k) - len(p) + 1)
	}
	return n
}

// checkInodes makes each inode agree with the rows that it has left, and lists it where it has to be listed.
func (s *salvage) checkInodes(p *edit.Pass) {
	losesNames := s.touches(kindInode, kindLink)
	for k, v := range p.Scan(prefix(key(kindInode, 0))) {
		in := &command.DataInode{}
		decode("inode", bytes.Clone(v), in)
		ino, substituted := inoOf(in), in.Btime == s.now
		report := func(problem string) {
			if in.Nlink > 0 && s.of(ino) == p {
				for _, name := range s.paths(p, ino) {
					s.report(name, problem)
				}
			}
		}
		switch {
		case !substituted || ino == s.lostAndFound:
		case isDir(in):
			report(lostDirInode)
		default:
			report(lostFileInode)
		}
		lostEntries := isDir(in) && p.Gaps.Under(EntriesKey(ino))
		if lostEntries && losesNames {
			report(LostEntries)
		}
		if isDir(in) && in.Nlink > 0 && (lostEntries || substituted || ino == s.lostAndFound) {
			in.Nlink = dirLinks + (&checker{rd: p}).subdirectories(ino)
		}
		if isRegular(in) && p.Gaps.Under(inoKey(kindExtent, ino, 0)) {
			s.salvageContent(p, in, report)
		}
		if lost := LostXattrs(p, in, p.Gaps); lost || substituted {
			if in.XattrBytes = xattrBytes(p, ino); lost {
				report(LostAttributes)
			}
			in.Capability = p.Has(xattrKey(ino, []byte(xattrCapability)))
		}
		if substituted && isDir(in) {
			in.Snapshots = s.hasSnapshots(ino)
		}
		if in.Snapshots && s.relisted {
			if in.Snapshots = s.hasSnapshots(ino); !in.Snapshots {
				report("has lost all its snapshots")
			} else if s.recordsLost && s.passes[0].Gaps.Under(recordKey(in.Ino, nil)) {
				report("may have lost snapshots, whose names are lost")
			}
		}
		s.relist(p, in)
		if now := encode(in); !bytes.Equal(now, v) {
			p.Set(k, now)
		}
	}
}

// salvageContent fills what a file has lost with extents in a block that nobody has, so that reads fail there.
func (s *salvage) salvageContent(p *edit.Pass, in *command.DataInode, report func(problem string)) {
	var lost []file.Range
	var extents uint64
	var unreadable int64
	if in.Btime == s.now {
		in.Extents = math.MaxUint64 // a substitute cannot tell how many there were
	}
	changed := lastChanged(p, inoOf(in))
	for r := range LostRanges(p, in, p.Gaps) {
		for off := r.From; off < r.To && unreadable < maxUnreadableBytes; off += dc.MaxBlockBytes {
			size := min(r.To-off, dc.MaxBlockBytes)
			setUnreadable(p, in, off, size, changed)
			extents, unreadable = extents+1, unreadable+size
		}
		if len(lost) == maxReportedRanges {
			lost[len(lost)-1].To = r.To
		} else {
			lost = append(lost, r)
		}
		// A lost extent may have hidden outdated bytes of the inline run.
		if from, to := max(r.From-in.InlineOff, 0), min(r.To-in.InlineOff, int64(len(in.Inline))); from < to {
			clear(in.Inline[from:to])
		}
	}
	if len(lost) > 0 {
		var texts []string
		for _, r := range lost {
			texts = append(texts, fmt.Sprintf("%d bytes at offset %d", r.To-r.From, r.From))
		}
		report("has lost content, and reads fail with EIO, within " + strings.Join(texts, ", "))
	}
	if unreadable >= maxUnreadableBytes {
		in.Uid, in.Gid, in.Mode, in.Acl = 0, 0, file.Regular|0o600, nil
		report("reads as zeros after the first 16 TiB of that; it is now root's, with mode 0600")
	}
	in.Extents, in.Allocated = extents, int64(len(in.Inline))+unreadable
	for k, v := range p.Scan(prefix(inoKey(kindExtent, inoOf(in), 0))) {
		in.Extents, in.Allocated = in.Extents+1, in.Allocated+loadExtent(k, v).len
	}
}

// setUnreadable stores an extent in a block of node 0, which does not exist. The snapshots up to changed have other
// content, and do not get it.
func setUnreadable(p *edit.Pass, in *command.DataInode, off, size int64, changed uint64) {
	k := extentKey(inoOf(in), off)
	p.Set(k, encode(&command.DataExtent{
		Len: size, Block: file.BlockID{Seq: in.Ino}.Bytes(), Layout: uint32(LayoutOf(in)), Coding: int64(codingOf(in)),
	}))
	if _, kept := firstVersion(p, k, changed); changed > 0 && !kept {
		p.Set(versionKey(k, changed), nil)
	}
}

// relist makes the lost rows again by which a leader finds an inode that needs its attention.
func (s *salvage) relist(p *edit.Pass, in *command.DataInode) {
	ino := inoOf(in)
	if in.Nlink == 0 && p.Lost(orphanKey(ino)) {
		p.Set(orphanKey(ino), binary.BigEndian.AppendUint64(nil, uint64(s.now)))
	}
	if IsTrash(in) && in.Nlink > 0 && p.Lost(trashKey(ino)) {
		p.Set(trashKey(ino), nil)
	}
	if in.Settings.GetSnapshotEveryNs() > 0 && p.Lost(scheduleKey(ino)) {
		p.Set(scheduleKey(ino), nil)
	}
	if in.Extents > 0 && p.Gaps.Under(inoKey(kindInline, ino, 0)) {
		for k, v := range p.Scan(prefix(inoKey(kindExtent, ino, 0))) {
			if e := loadExtent(k, v); e.isInline() {
				p.Set(inlineKey(ino, e.off), nil)
			}
		}
	}
}

// dropLeftovers removes the rows that belong to a lost inode or extent.
func (s *salvage) dropLeftovers(p *edit.Pass) {
	if !touches(p.Gaps, kindInode, kindExtent) {
		return
	}
	for _, kind := range []byte{
		kindInline, kindTimed, kindLayout, kindLink, kindOrphan, kindRemoval, kindXattr, kindTrash,
	} {
		for k := range p.Scan(prefix(key(kind, 0))) {
			if ino := inoIn(k); p.Lost(inodeKey(ino)) || kind == kindInline && p.Lost(extentKey(ino, extentOffset(k))) {
				p.Delete(k)
			}
		}
	}
}
