package datafs

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A WriteLog is a [Service] that remembers which bytes were changed lately. client.Data is one.
type WriteLog interface {
	Written(ctx context.Context, ino file.Ino, after, upTo uint64) (_ []file.Range, known bool, _ error)
}

// writeOrder keeps a file's unpublished writes in order with other nodes' changes. A node buffers writes under
// file.ClaimBuffer, and publishes them when that is recalled. If it loses the claim without a recall, because it was
// cut off or paused, it publishes them only if no other node has changed those bytes since.
type writeOrder struct {
	buffer    uint64 // the grant of file.ClaimBuffer under which the file's content was last checked
	unclaimed bool   // no leader granted it, and writes are buffered without the claim

	// The file as it was when the oldest unpublished write was made, and after each commit of this node since.
	baseAttr    file.Attr
	baseContent *file.Content // nil: not known
	sentCtime   int64         // of a commit that was sent and whose outcome is unknown, or 0
}

// mayBufferLocked tells whether a write can be taken now, and under which grant.
func (n *inode) mayBufferLocked() (buffer uint64, ok bool) {
	modes, buffer, claims := n.claimed()
	if !claims || n.order.unclaimed && buffer == 0 {
		return 0, true
	}
	return buffer, modes&file.ClaimBuffer != 0 && buffer == n.order.buffer
}

// underClaim calls try when writes can be buffered, with the grant that take must be given.
func (n *inode) underClaim(ctx context.Context, try func(buffer uint64) error) error {
	n.mu.Lock()
	buffer, ok := n.mayBufferLocked()
	n.mu.Unlock()
	if ok {
		return try(buffer)
	}
	n.claiming.Add(1)
	defer n.claiming.Add(-1)
	for !ok {
		err := n.claimBuffer(ctx, 0)
		if err != nil && !buffersDespite(err) {
			return err
		}
		n.mu.Lock()
		n.order.unclaimed = err != nil
		buffer, ok = n.mayBufferLocked()
		n.mu.Unlock()
		if !ok && err != nil {
			return err
		}
	}
	return try(buffer)
}

// buffersDespite tells whether a write is buffered without the claim after err. A writer outlasts an outage as long as
// its buffer does. A signal ends the wait but not the write, because few programs retry a write to a file after EINTR.
// A leader may hear later than this node that the cluster is upgraded.
func buffersDespite(err error) bool {
	kind := dc.KindOf(err)
	return kind == dc.Unavailable || kind == dc.Interrupted || kind == dc.Unsupported
}

// claimBuffer gets file.ClaimBuffer, along with other claims, and takes in what other nodes have written.
func (n *inode) claimBuffer(ctx context.Context, also file.Claim) error {
	if err := n.fs.claims.Claim(ctx, n.ino, also|file.ClaimBuffer, false); err != nil {
		return err
	}
	if n.ordered() {
		return nil
	}
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	return n.adoptOrDrop(ctx)
}

// dropOvertaken comes before unpublished writes are shown over the version a. Those that another node has overtaken are
// dropped first, since they would hide its change. That needs no claim.
func (n *inode) dropOvertaken(ctx context.Context, a file.Attr) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	n.mu.Lock()
	unchecked := n.mayBeOvertakenLocked(a)
	n.mu.Unlock()
	if !unchecked { // the last holder of the turn has seen to it
		return nil
	}
	ctx, _ = n.asUser(ctx) // a caller of stat may not be allowed to read the file
	return n.adoptOrDrop(ctx)
}

// mayBeOvertakenLocked tells whether a has changes that the unpublished writes have not been checked against.
func (n *inode) mayBeOvertakenLocked(a file.Attr) bool {
	base := n.order.baseAttr.Revision()
	return n.writtenEndLocked() > 0 && a.Version > base.Version && !base.SameBytes(a.Revision()) && !n.orderedLocked()
}

// writtenEndLocked is the end of the unpublished writes other than appends, or 0.
func (n *inode) writtenEndLocked() int64 { return max(n.dirty.end(), n.flushing.end()) }

// adoptOrDrop is adopt for a caller whom a loss does not concern. The caller has the turn.
func (n *inode) adoptOrDrop(ctx context.Context) error {
	overtaken, err := n.adopt(ctx)
	if overtaken {
		_ = n.failed(ctx, err) // it is kept for the writers of the data
		return nil
	}
	return err
}

// ordered tells that no other node can have changed the file since adopt last looked.
func (n *inode) ordered() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.orderedLocked()
}

func (n *inode) orderedLocked() bool {
	_, buffer, ok := n.claimed()
	return !ok || buffer != 0 && buffer == n.order.buffer
}

// commitInOrder has send commit c, unless that would undo another node's later change. The claim can be lost while c
// is on its way, so c holds only for the revision of the file that was checked. The caller has the turn.
func (n *inode) commitInOrder(
	ctx context.Context, c file.Commit, send func(file.Commit) (file.Attr, error),
) (file.Attr, error) {
	for {
		var err error
		if c.IfUnchanged, err = n.beforeCommit(ctx, c.Mtime); err != nil {
			return file.Attr{}, err
		}
		a, refusal := send(c)
		if refusal == nil {
			n.trackCommit(c.IfUnchanged, a)
		}
		if c.IfUnchanged.Version == 0 || !errors.Is(refusal, dc.Conflict) {
			return a, refusal
		}
		present, err := n.fs.cfg.Service.Content(ctx, n.ino, 0)
		if err != nil {
			return file.Attr{}, err
		}
		n.learn(&present)
		if c.IfUnchanged.SameBytes(present.Attr.Revision()) { // it was refused for another reason
			return a, refusal
		}
	}
}

// beforeCommit gives a revision of the file to which the unpublished writes can be applied, or none while there are no
// claims. It returns dc.Stale if they would undo another node's later change. The caller has the turn.
func (n *inode) beforeCommit(ctx context.Context, ctime int64) (file.Revision, error) {
	n.mu.Lock()
	checked := n.last // read first: a claim that still holds afterwards covers it
	n.mu.Unlock()
	if !n.ordered() {
		n.claiming.Add(1)
		defer n.claiming.Add(-1)
		if _, buffer, _ := n.claimed(); buffer == 0 {
			err := n.fs.claims.Claim(ctx, n.ino, file.ClaimBuffer, true)
			if err != nil && dc.KindOf(err) != dc.Unsupported {
				return file.Revision{}, err
			}
		}
		if _, err := n.adopt(ctx); err != nil {
			return file.Revision{}, err
		}
		n.mu.Lock()
		checked = n.order.baseAttr
		n.mu.Unlock()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.order.sentCtime = ctime
	if _, _, claims := n.claimed(); !claims {
		return file.Revision{}, nil
	}
	return checked.Revision(), nil
}

// adopt brings what is known of the file up to date after file.ClaimBuffer was granted or lost. overtaken tells that
// another node has changed bytes for which this one holds older writes; err then says so. The caller has the turn.
func (n *inode) adopt(ctx context.Context) (overtaken bool, err error) {
	_, buffer, _ := n.claimed()
	c, _ := n.known()
	a, left := n.fs.cfg.Service.Leased(n.ino)
	if left <= 0 || c == nil || c.Attr.Version != a.Version {
		fetched, err := n.fs.cfg.Service.Content(ctx, n.ino, 0)
		if err != nil {
			return false, err
		}
		n.learn(&fetched)
		c, a = &fetched, fetched.Attr
	}
	if overtaken, err = n.overtaken(ctx, c); err != nil {
		return false, err
	}
	if err := n.doubtPages(ctx, a); err != nil {
		return false, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sawLocked(a)
	n.forgetPrivileges()
	if overtaken {
		return true, dc.Errorf(dc.Stale, "write", n.ino.String(),
			"%d written bytes were dropped: this node was out of touch, and another node has changed that part of "+
				"the file since",
			n.counted)
	}
	n.order.buffer, n.order.unclaimed = buffer, n.order.unclaimed && buffer == 0
	n.order.baseAttr, n.order.baseContent = a, c
	return false, nil
}

// overtaken tells whether another node has cut the file short, or changed it, under any unpublished write. c is a page
// of the file's present content. The caller has the turn.
func (n *inode) overtaken(ctx context.Context, c *file.Content) (bool, error) {
	n.mu.Lock()
	o, runs := n.order, slices.Concat(n.flushing.runs, n.dirty.runs)
	holdsDisk := file.DiskToken(n.fence, n.ino) != 0 // its commits are refused if another node can have written
	n.mu.Unlock()
	was, is := o.baseAttr, c.Attr
	if holdsDisk || was.Revision().SameBytes(is.Revision()) || o.sentCtime != 0 && is.Ctime == o.sentCtime {
		return false, nil
	}
	if log := n.fs.writeLog; log != nil && len(runs) > 0 {
		ranges, known, err := log.Written(ctx, n.ino, was.Version, is.Version)
		if known || err != nil {
			return slices.ContainsFunc(runs, func(r run) bool { return overlapsAny(ranges, r) }), err
		}
	}
	for _, r := range runs {
		if is.Size < min(was.Size, r.end()) {
			return true, nil
		}
		for from := r.off; from < min(r.end(), is.Size); from = c.To {
			if from < c.From || from >= c.To {
				page, err := n.fs.cfg.Service.Content(ctx, n.ino, from)
				if err != nil {
					return false, err
				}
				c = &page
			}
			if o.changed(c, from, min(r.end(), c.To)) {
				return true, nil
			}
		}
	}
	return false, nil
}

func overlapsAny(ranges []file.Range, r run) bool {
	return slices.ContainsFunc(ranges, func(w file.Range) bool { return max(w.From, r.off) < min(w.To, r.end()) })
}

// changed tells whether another node may have written to [from, to), which c covers. Only one page of the earlier
// extents is known. Elsewhere, only a hole beyond the earlier end is sure to be as it was.
func (o *writeOrder) changed(c *file.Content, from, to int64) bool {
	if base := o.baseContent; base != nil && base.From <= from && to <= base.To {
		return !sameBytes(base, c, from, to)
	}
	return from < o.baseAttr.Size || !sameBytes(&file.Content{}, c, from, to)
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
