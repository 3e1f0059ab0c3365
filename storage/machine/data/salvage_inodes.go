package data

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"slices"
	"strings"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
)

// maxReportedRanges of a file are named. The last one then reaches to the end of all others.
const maxReportedRanges = 16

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
				s.report(s.path(ino), problem)
			}
		}
		switch {
		case !substituted || ino == s.lostAndFound:
		case isDir(in):
			report(LostDirInode)
		default:
			report(LostFileInode)
		}
		lostEntries := isDir(in) && p.Gaps.Under(EntriesKey(ino))
		if lostEntries && losesNames {
			report(LostEntries)
		}
		if isDir(in) && in.Nlink > 0 && (lostEntries || substituted || ino == s.lostAndFound) {
			in.Nlink = dirLinks + (&checker{rd: p}).subdirectories(ino)
		}
		if isRegular(in) && p.Gaps.Under(inoKey(kindExtent, ino, 0)) {
			salvageContent(p, in, report)
		}
		if lost := LostXattrs(p, in, p.Gaps); lost || substituted {
			if in.XattrBytes = xattrBytes(p, ino); lost {
				report(LostAttributes)
			}
			in.Capability = p.Has(xattrKey(ino, []byte(xattrCapability)))
		}
		if substituted && isDir(in) {
			in.Snapshots = slices.ContainsFunc(Snapshots(s.passes[0], ino), func(snapshot *command.DataSnapshot) bool {
				return !file.HiddenSnapshot(string(snapshot.Name))
			})
		}
		if in.Snapshots && s.snapshotsDropped {
			in.Snapshots = false
			report("has lost all its snapshots")
		}
		s.relist(p, in)
		if now := encode(in); !bytes.Equal(now, v) {
			p.Set(k, now)
		}
	}
}

func salvageContent(p *edit.Pass, in *command.DataInode, report func(problem string)) {
	var lost []file.Range
	for r := range LostRanges(p, in, p.Gaps) {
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
		report("has lost content, which now reads as zeros, within " + strings.Join(texts, ", "))
	}
	in.Extents, in.Allocated = 0, int64(len(in.Inline))
	for k, v := range p.Scan(prefix(inoKey(kindExtent, inoOf(in), 0))) {
		in.Extents, in.Allocated = in.Extents+1, in.Allocated+loadExtent(k, v).len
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
