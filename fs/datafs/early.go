package datafs

import (
	"context"
	"sync/atomic"
	"time"
	"weak"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// An early block is a run that is sent to its nodes as soon as it is full, before any flush asks for it: else nothing would travel while a flush waits for its
// commit. It is only ever a saving. A flush may claim it once, within dc.OpTimeout; if none does (the run was overwritten, or given up), it discards itself.
type early struct {
	// first is the run's first byte, by which it is known: what has been sent is never changed in place (see [buffer.own]). It must not keep the run in memory.
	first   weak.Pointer[byte]
	began   time.Time
	done    chan struct{}
	where   file.Location // set before done is closed
	claimed atomic.Bool   // by a flush, or for discarding
	decided chan struct{} // is woken when a flush has claimed it, or when none will
}

// giveUp discards the block now, unless a flush has claimed it. On a full disk, a program that tries again would
// otherwise find the space taken by its last attempts.
func (e *early) giveUp() { chans.Wake(e.decided) }

// giveUpSent is for when the runs that were sent are dropped or copied.
func (b *buffer) giveUpSent() {
	for _, e := range b.sent {
		if e != nil {
			e.giveUp()
		}
	}
}

// sendEarlyLocked begins to send dirty runs that are full, each once, a few at a time.
func (n *inode) sendEarlyLocked() {
	for _, r := range n.dirty.runs {
		if n.sending == uploads {
			return
		}
		if _, sent := n.dirty.sent[r.off]; sent || len(r.data) != dc.MaxBlockBytes {
			continue
		}
		if n.dirty.sent == nil {
			n.dirty.sent = map[int64]*early{}
		}
		e := &early{
			first: weak.Make(&r.data[0]), began: time.Now(),
			done: make(chan struct{}), decided: make(chan struct{}, 1),
		}
		n.dirty.sent[r.off] = e
		n.sending++
		data := make(chan []byte, 1) // a closure would hold on to it
		data <- r.data
		n.fs.blocks.background(func(ctx context.Context) { n.sendEarly(ctx, e, <-data) })
	}
}

func (n *inode) sendEarly(ctx context.Context, e *early, data []byte) {
	var err error
	discard := func() { // unless a flush has claimed it
		if e.claimed.CompareAndSwap(false, true) {
			n.fs.cfg.Service.DiscardBlocks(context.WithoutCancel(ctx), []file.Location{e.where})
		}
	}
	if e.where, err = n.fs.cfg.Service.WriteBlock(n.withLayout(ctx), n.ino, data); err != nil {
		discard() // the flush tries for itself, and tells why not
	}
	close(e.done)
	n.mu.Lock()
	if n.sending--; err == nil {
		n.sendEarlyLocked()
	}
	n.mu.Unlock()
	if err != nil {
		return
	}
	select {
	case <-e.decided:
	case <-ctx.Done():
	}
	discard()
}

// writeBlock stores a block of flushing, unless that has been done early; if durable, on disk. The caller has the turn.
func (n *inode) writeBlock(ctx context.Context, data []byte, durable bool) (file.Location, error) {
	for _, e := range n.flushing.sent {
		if e == nil || len(data) != dc.MaxBlockBytes || e.first.Value() != &data[0] || !e.claim(ctx) {
			continue
		}
		if durable {
			return n.fs.cfg.Service.MakeDurable(ctx, n.ino, e.where, data)
		}
		return e.where, nil
	}
	if durable {
		return n.fs.cfg.Service.WriteDurable(n.withLayout(ctx), n.ino, data)
	}
	return n.fs.cfg.Service.WriteBlock(n.withLayout(ctx), n.ino, data)
}

// claim waits until the block is written, and tells whether it is the caller's to commit or discard.
func (e *early) claim(ctx context.Context) bool {
	select {
	case <-e.done:
	case <-ctx.Done():
		return false
	}
	if time.Since(e.began) > dc.OpTimeout || !e.claimed.CompareAndSwap(false, true) {
		return false
	}
	chans.Wake(e.decided)
	return true
}

// layoutTimeout is how long a writer waits to hear that fewer copies than the default are still enough.
const layoutTimeout = time.Second

// withLayout has blocks written in the file's layout. If that is outdated, the leader corrects their number of copies
// after the commit. That is too late for a file that has just left a tree with fewer copies, so then it asks.
func (n *inode) withLayout(ctx context.Context) context.Context {
	n.mu.Lock()
	layout := n.last.Layout
	n.mu.Unlock()
	if layout.Reduced() {
		asking, cancel := context.WithTimeout(ctx, layoutTimeout)
		defer cancel()
		a, _ := n.fs.cfg.Service.Stat(asking, n.ino, 0) // without an answer it is the default
		layout = a.Layout
	}
	return file.WithLayout(ctx, layout)
}
