package writes

import (
	"bytes"
	"slices"

	"missingos/srv/dc/file"
)

// A Claim is the state of the node's file.ClaimBuffer. It can end at any moment, so each decision is given it.
type Claim struct {
	Off      bool   // the cluster has no claims
	Grant    uint64 // another number for each grant; 0 if another node may have the claim
	Recalled bool
}

// order keeps the writes in order with other nodes' changes. A node buffers writes under its claim, and publishes them
// when that is recalled. If it loses the claim without a recall, because it was cut off or paused, it shows and
// publishes them only if no other node has changed those bytes since.
type order struct {
	checked   uint64 // the grant under which the last Check has passed
	unclaimed bool   // no leader has granted the claim, and writes are buffered without it

	base        version       // nothing up to here is later than an unpublished write to the same bytes
	baseContent *file.Content // nil: not known
	sent        []int64       // the ctimes of the commits since the last that is known to have succeeded
	appending   bool          // an append is under way, which base does not include
}

// Created notes the claim that came with a new file, which needs no Check.
func (o *order) Created(c Claim) { o.checked = c.Grant }

// Asked notes the outcome of a request for the claim. A writer outlasts an outage as long as its buffer does.
func (o *order) Asked(granted bool) { o.unclaimed = !granted }

// MayBuffer tells whether a write can begin. If not, the caller asks for the claim, and makes a Check under it.
func (o *order) MayBuffer(c Claim) bool {
	return c.Off || o.unclaimed && c.Grant == 0 || o.Ordered(c) && !c.Recalled
}

// Ordered tells that no other node can have changed the file since the last Check.
func (o *order) Ordered(c Claim) bool { return c.Off || c.Grant != 0 && c.Grant == o.checked }

// Own tells that a version was made by a commit of this node whose answer was lost.
func (o *order) Own(a *file.Attr) bool { return slices.Contains(o.sent, a.Ctime) }

// Sent gives the ctimes of all such commits.
func (o *order) Sent() []int64 { return slices.Clone(o.sent) }

// A Check finds out whether another node has overtaken the unpublished writes. Its methods need no lock.
// [File.Passed] or [File.Refused] follows, unless it gets no answer.
type Check struct {
	grant      uint64
	was, is    version
	wasContent *file.Content
	written    []file.Range // nil if nobody can have
}

// Check begins one for the version a, which was read after the claim.
func (f *File[T, O]) Check(c Claim, a *file.Attr) Check {
	k := Check{grant: c.Grant, was: f.base, is: version{a.Revision(), a.Size}, wasContent: f.baseContent}
	holdsDisk := file.DiskToken(f.author.Fence, f.ino) != 0 // its commits are refused if another node can have written
	if !holdsDisk && !f.base.SameBytes(a.Revision()) && !f.Own(a) {
		for _, r := range slices.Concat(f.sealed.runs, f.dirty.runs) {
			k.written = append(k.written, file.Range{From: r.Off, To: r.End()})
		}
	}
	return k
}

// Passed ends a check that has found nothing. content is a page of the version that was checked.
func (o *order) Passed(k Check, content *file.Content) {
	o.checked, o.unclaimed = k.grant, o.unclaimed && k.grant == 0
	o.base, o.baseContent = k.is, content
}

// Versions tells between which versions the changes matter, if any do.
func (k Check) Versions() (after, upTo uint64, matter bool) {
	return k.was.Version, k.is.Version, len(k.written) > 0
}

// OvertakenBy decides by a list of those changes.
func (k Check) OvertakenBy(changes []file.Range) bool {
	return slices.ContainsFunc(k.written, func(w file.Range) bool {
		return slices.ContainsFunc(changes, func(c file.Range) bool { return max(w.From, c.From) < min(w.To, c.To) })
	})
}

// OvertakenIn decides by the present extents, of which c is a page, and pageAt gives others.
func (k Check) OvertakenIn(c *file.Content, pageAt func(off int64) (file.Content, error)) (bool, error) {
	for _, w := range k.written {
		if k.is.size < min(k.was.size, w.To) {
			return true, nil
		}
		for from := w.From; from < min(w.To, k.is.size); from = c.To {
			if from < c.From || from >= c.To {
				page, err := pageAt(from)
				if err != nil {
					return false, err
				}
				c = &page
			}
			if k.changed(c, from, min(w.To, c.To)) {
				return true, nil
			}
		}
	}
	return false, nil
}

// changed tells whether another node may have written to [from, to), which c covers. Only one page of the earlier
// extents is known. Elsewhere, only a hole beyond the earlier end is sure to be as it was.
func (k Check) changed(c *file.Content, from, to int64) bool {
	if base := k.wasContent; base != nil && base.From <= from && to <= base.To {
		return !sameBytes(base, c, from, to)
	}
	return from < k.was.size || !sameBytes(&file.Content{}, c, from, to)
}

// sameBytes tells whether [from, to) is stored alike in two versions of a file, which both cover it.
func sameBytes(a, b *file.Content, from, to int64) bool {
	type place struct {
		off, end, blockOff int64
		block              file.BlockID
	}
	stored := func(c *file.Content) (places []place, inlineOff int64, inline []byte) {
		for _, e := range c.Extents {
			if off, end := max(from, e.Off), min(to, e.End()); off < end {
				places = append(places, place{off, end, e.BlockOff + off - e.Off, e.Block})
			}
		}
		if off, end := max(from, c.InlineOff), min(to, c.InlineEnd()); off < end {
			inlineOff, inline = off, c.Inline[off-c.InlineOff:end-c.InlineOff]
		}
		return places, inlineOff, inline
	}
	placesA, offA, inlineA := stored(a)
	placesB, offB, inlineB := stored(b)
	return slices.Equal(placesA, placesB) && offA == offB && bytes.Equal(inlineA, inlineB)
}
