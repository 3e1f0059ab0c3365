package datafs

import (
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A few bytes that would have to be on disk before their commit travel in the commit instead, which saves one of two
// synced rounds (docs/design/blocks.md#inline-extents).

// inlinePauseFor is how long a node sends no inline extents after a leader has refused some.
const inlinePauseFor = time.Second

// An Inliner is a [Service] whose commits can carry a small block. client.Data is one.
type Inliner interface {
	InlineBlock(data []byte) (file.Location, error)
}

type inlinePause struct{ began atomic.Pointer[time.Time] }

func (p *inlinePause) begin() { p.began.Store(new(time.Now())) }

func (p *inlinePause) lasts() bool {
	began := p.began.Load()
	return began != nil && time.Since(*began) < inlinePauseFor
}

// mayCarry tells whether the file can get inline extents now. Write-back has its own way of saving the round, and a
// file with its own number of copies is to have that number. One without a name may be an S3 object that is about to
// record its version, which the leader's move would raise.
func (n *inode) mayCarry() bool {
	n.mu.Lock()
	nameless := n.nameless
	n.mu.Unlock()
	return n.fs.inliner != nil && !nameless && n.tree.Load() == 0 && n.attr().Layout.Replicas() == file.Replicas &&
		!n.fs.inlinePause.lasts() && n.fs.cfg.Formats.Check(dc.Format013) == nil
}

// suitsInode tells whether to offer r for the inode's inline run. c is the content, if that is known.
//
// An overwrite in a larger file becomes an inline extent instead. In the inode, it would be written again by each later
// commit. And if the inode has another run, the offer costs a refused commit and a page of extents.
func (n *inode) suitsInode(c *file.Content, r writes.Run) bool {
	if len(r.Data) > dc.InlineFileBytes || c != nil && !fitsInline(c, r.Off, len(r.Data)) {
		return false
	}
	size := n.attr().Size
	return size <= file.MaxInlineCommitBytes || r.End() > size || !n.mayCarry()
}

// carry puts what pack has made into the commit itself, and tells whether that is possible.
func (n *inode) carry(blocks [][]byte, commit *file.Commit) bool {
	if len(blocks) > 1 || len(blocks[0]) > file.MaxInlineCommitBytes || !n.mayCarry() {
		return false
	}
	l, err := n.fs.inliner.InlineBlock(blocks[0])
	if err != nil {
		return false
	}
	commit.Blocks = []file.Location{l}
	nameBlocks(commit)
	return true
}
