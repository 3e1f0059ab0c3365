package writes

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

// An Obstacle keeps the unpublished writes from being shown over a version of the file.
type Obstacle int

// The obstacles. The caller takes the turn for both.
const (
	None      Obstacle = iota
	Unchecked          // another node may have overtaken them; see Check
	Appending          // the version may include the append that is under way; ask again afterwards
)

// BeforeView comes before View. The claim is asked for only if it matters.
func (f *File[T, O]) BeforeView(a *file.Attr, claim func() Claim) Obstacle {
	switch {
	case f.appending && a.Version > f.base.Version:
		return Appending
	case f.end() > 0 && a.Version > f.base.Version && !f.base.SameBytes(a.Revision()) && !f.Ordered(claim()):
		return Unchecked
	}
	return None
}

// BeforeAttr comes before Attr.
func (f *File[T, O]) BeforeAttr(a *file.Attr, claim func() Claim) Obstacle {
	if !f.appending && f.end() <= a.Size {
		return None
	}
	return f.BeforeView(a, claim)
}

func (f *File[T, O]) shows() bool { return f.counted > 0 && !f.intrudes(f.author.Fence) }

// Attr gives the latest attributes as they will be when everything is published.
func (f *File[T, O]) Attr(a file.Attr) file.Attr {
	if !f.shows() {
		return a
	}
	if f.author.Who.UID != 0 {
		if a.Mode&unix.S_IXGRP != 0 {
			a.Mode &^= unix.S_ISGID
		}
		a.Mode &^= unix.S_ISUID
	}
	a.Size = max(a.Size, f.end()) + f.tailBytes()
	a.Allocated += f.counted
	if a.Ctime <= f.mtime { // the write is the last change, even if the file was dated in the future
		a.Mtime, a.Ctime = f.mtime, f.mtime
	}
	return a
}

// A View is what lies over a part of the published content. Later events do not change it.
type View struct {
	Size int64 // of the whole file
	runs []Run // later ones over earlier ones
}

// View gives that of [off, end), in a version of some size.
func (f *File[T, O]) View(size, off, end int64) View {
	if !f.shows() {
		return View{Size: size}
	}
	v := View{max(size, f.end()), f.dirty.cut(f.sealed.cut(nil, off, end), off, end)}
	for _, tail := range [...][]byte{f.sealedTail, f.tail} { // they only grow, and so need no copy
		if len(tail) > 0 {
			v.runs, v.Size = append(v.runs, Run{Off: v.Size, Data: tail}), v.Size+int64(len(tail))
		}
	}
	return v
}

// Empty tells that the part is as published.
func (v View) Empty() bool { return len(v.runs) == 0 }

// Published lists the ranges of [off, end) that nothing lies over.
func (v View) Published(off, end int64) (ranges []file.Range) {
	runs := append(slices.Clone(v.runs), Run{Off: end})
	slices.SortFunc(runs, func(a, b Run) int { return cmp.Compare(a.Off, b.Off) })
	for _, r := range runs {
		if to := min(r.Off, end); off < to {
			ranges = append(ranges, file.Range{From: off, To: to})
		}
		off = max(off, r.End())
	}
	return ranges
}

// Overlay changes dst, which has the published bytes from off on.
func (v View) Overlay(off int64, dst []byte) {
	for _, r := range v.runs {
		if from := max(off, r.Off); from < min(r.End(), off+int64(len(dst))) {
			copy(dst[from-off:], r.Data[from-r.Off:])
		}
	}
}
