package datafs

import (
	"context"
	"sync/atomic"
	"time"

	"missingos/fs/datafs/internal/writes"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// An early block is a run that is sent to its nodes as soon as it is full, before any flush asks for it: else nothing would travel while a flush waits for its
// commit. It is only ever a saving. A flush may claim it once, within dc.OpTimeout; if none does (the run was overwritten, or given up), it discards itself.
type early struct {
	began   time.Time
	done    chan struct{}
	where   file.Location // set before done is closed
	claimed atomic.Bool   // by a flush, or for discarding
	decided chan struct{} // is woken when a flush has claimed it, or when none will
}

// GiveUp discards the block now, unless a flush has claimed it. On a full disk, a program that tries again would
// otherwise find the space taken by its last attempts.
func (e *early) GiveUp() { chans.Wake(e.decided) }

// startEarlyLocked begins to send a run, unless enough are under way.
func (n *inode) startEarlyLocked(run []byte) writes.Upload {
	if n.sending == uploads {
		return nil
	}
	n.sending++
	e := &early{began: time.Now(), done: make(chan struct{}), decided: make(chan struct{}, 1)}
	data := make(chan []byte, 1) // a closure would hold on to it
	data <- run
	n.fs.async.Go(func(ctx context.Context) { n.sendEarly(ctx, e, <-data) })
	return e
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
		n.writes.SendEarly(n.startEarlyLocked)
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

// writeBlock stores a block of the batch, unless that has been done early; if durable, on disk.
func (n publisher) writeBlock(ctx context.Context, data []byte, durable bool) (file.Location, error) {
	for _, r := range n.batch.Runs {
		e, sent := r.Early.(*early)
		if !sent || len(data) != dc.MaxBlockBytes || &r.Data[0] != &data[0] || !e.claim(ctx) {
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
