package datafs

import (
	"context"
	"errors"

	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A WriteLog is a [Service] that remembers which bytes were changed lately. client.Data is one.
type WriteLog interface {
	Written(ctx context.Context, ino file.Ino, after, upTo uint64) (_ []file.Range, known bool, _ error)
}

type othersLog interface {
	WrittenExcept(ctx context.Context, ino file.Ino, after, upTo uint64, ctimes []int64) ([]file.Range, bool, error)
}

// writtenByOthers asks the WriteLog, and leaves out this node's commits whose answers were lost.
func (n *inode) writtenByOthers(ctx context.Context, after, upTo uint64) (_ []file.Range, known bool, _ error) {
	n.mu.Lock()
	own := n.writes.Sent()
	if n.mu.Unlock(); len(own) > 0 && n.fs.othersLog != nil {
		return n.fs.othersLog.WrittenExcept(ctx, n.ino, after, upTo, own)
	}
	return n.fs.writeLog.Written(ctx, n.ino, after, upTo)
}

// bufferClaim gives the present state of file.ClaimBuffer.
func (n *inode) bufferClaim() writes.Claim {
	modes, grant, ok := n.claimed()
	return writes.Claim{Off: !ok, Grant: grant, Recalled: modes&file.ClaimBuffer == 0}
}

// underClaim calls try when writes can be buffered.
func (n *inode) underClaim(ctx context.Context, try func(writes.Claim) error) error {
	n.mu.Lock()
	claim := n.bufferClaim()
	ok := n.writes.MayBuffer(claim)
	if n.mu.Unlock(); ok {
		return try(claim)
	}
	n.claiming.Add(1)
	defer n.claiming.Add(-1)
	for !ok {
		err := n.claimBuffer(ctx, 0)
		if err != nil && !buffersDespite(err) {
			return err
		}
		n.mu.Lock()
		n.writes.Asked(err == nil)
		claim = n.bufferClaim()
		ok = n.writes.MayBuffer(claim)
		if n.mu.Unlock(); !ok && err != nil {
			return err
		}
	}
	return try(claim)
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

// removeObstacle waits for an append that is under way, and drops writes that another node has overtaken, since they
// would hide its change. That needs no claim.
func (n *inode) removeObstacle(ctx context.Context) error {
	if err := n.begin(ctx); err != nil {
		return err
	}
	defer n.end()
	n.mu.Lock()
	obstacle := n.writes.BeforeView(&n.last, n.bufferClaim)
	if n.mu.Unlock(); obstacle == writes.None { // the last holder of the turn has seen to it
		return nil
	}
	ctx, _ = n.asUser(ctx) // a caller of stat may not be allowed to read the file
	return n.adoptOrDrop(ctx)
}

// adoptForStores makes the check that the first page would make if it were written back under a claim that was got
// back. That page would count as a write that waits for the claim, and a recall does not wait for those.
func (n *inode) adoptForStores(ctx context.Context) {
	if len(n.pages.WithStores(nil)) == 0 || n.ordered() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dropWithin)
	defer cancel()
	if ctx, ok := n.asUser(ctx); ok && n.begin(ctx) == nil {
		defer n.end()
		_ = n.adoptOrDrop(ctx) // the page's write tries again
	}
}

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
	return n.writes.Ordered(n.bufferClaim())
}

// commitInOrder has send commit c, unless that would undo another node's later change. The claim can be lost while c
// is on its way, so c holds only for the revision of the file that was checked. The caller has the turn.
func (n *inode) commitInOrder(
	ctx context.Context, c file.Commit, send func(file.Commit) (file.Attr, error),
) (file.Attr, error) {
	for {
		if err := n.beforeCommit(ctx); err != nil {
			return file.Attr{}, err
		}
		n.mu.Lock()
		c.IfUnchanged = n.writes.Send(n.bufferClaim(), c.Mtime)
		n.mu.Unlock()
		a, refusal := send(c)
		if refusal == nil {
			n.mu.Lock()
			n.advancePagesLocked(c.IfUnchanged.Version, a.Version)
			n.unsynced.TrackCommit(c.IfUnchanged, a.Revision())
			n.mu.Unlock()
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

// beforeCommit returns dc.Stale if the unpublished writes would undo another node's later change.
func (n *inode) beforeCommit(ctx context.Context) error {
	if n.ordered() {
		return nil
	}
	n.claiming.Add(1)
	defer n.claiming.Add(-1)
	if n.bufferClaim().Grant == 0 {
		err := n.fs.claims.Claim(ctx, n.ino, file.ClaimBuffer, true)
		if err != nil && dc.KindOf(err) != dc.Unsupported {
			return err
		}
	}
	_, err := n.adopt(ctx)
	return err
}

// adopt brings what is known of the file up to date after file.ClaimBuffer was granted or lost. overtaken tells that
// another node has changed bytes for which this one holds older writes; err then says so. The caller has the turn.
func (n *inode) adopt(ctx context.Context) (overtaken bool, err error) {
	claim, c := n.bufferClaim(), n.known()
	a, left := n.fs.cfg.Service.Leased(n.ino)
	if left <= 0 || c == nil || c.Attr.Version != a.Version {
		fetched, err := n.fs.cfg.Service.Content(ctx, n.ino, 0)
		if err != nil {
			return false, err
		}
		n.learn(&fetched)
		c, a = &fetched, fetched.Attr
	}
	n.mu.Lock()
	check := n.writes.Check(claim, &c.Attr)
	n.mu.Unlock()
	if overtaken, err = n.overtaken(ctx, check, c); err != nil {
		return false, err
	}
	if err := n.doubtPages(ctx); err != nil {
		return false, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if !overtaken {
		n.writes.Passed(check, c)
	}
	n.sawLocked(a)
	n.forgetPrivileges()
	if overtaken {
		return true, dc.Errorf(dc.Stale, "write", n.ino.String(),
			"%d written bytes were dropped: this node was out of touch, and another node has changed that part of "+
				"the file since",
			n.writes.Bytes())
	}
	return false, nil
}

// overtaken gets a check its answer from the leader's log, or else from the extents, of which c is a page.
func (n *inode) overtaken(ctx context.Context, check writes.Check, c *file.Content) (bool, error) {
	if after, upTo, matter := check.Versions(); matter && n.fs.writeLog != nil {
		if changes, known, err := n.writtenByOthers(ctx, after, upTo); known || err != nil {
			return check.OvertakenBy(changes), err
		}
	}
	return check.OvertakenIn(c, func(off int64) (file.Content, error) {
		return n.fs.cfg.Service.Content(ctx, n.ino, off)
	})
}
