package datafs

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/longlink"
	"missingos/fs/datafs/internal/losses"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/snapshots"
	"missingos/fs/datafs/internal/twins"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
)

// savedState is what a connection leaves to the next daemon. A record for a crash is a part of one.
type savedState struct {
	Files     []savedFile                   `json:",omitempty"`
	Handles   []savedHandle                 `json:",omitempty"`
	Dirs      []listing.SavedDir            `json:",omitempty"`
	AllDirs   bool                          `json:",omitempty"` // the kernel has no others open
	Snapshots snapshots.Saved               `json:",omitzero"`
	Stale     map[file.Ino]losses.StaleFile `json:",omitempty"`
	Flags     map[uint64]uint32             `json:",omitempty"` // see FS.inherited

	// Committed says that write-back has lost nothing that the handles do not know of.
	Committed bool `json:",omitempty"`

	Members map[file.Ino]savedMember `json:",omitempty"`
}

type savedFile struct {
	Ino      file.Ino
	Paged    uint64      `json:",omitempty"` // see pagecache.Conn.Version
	Pages    []savedPage `json:",omitempty"`
	Nameless bool        `json:",omitempty"`
	// Of a file in the trash: see quota.File.Save.
	Limits []uint64 `json:",omitempty"`
	Base   int64    `json:",omitempty"`

	Arrival   uint64 `json:",omitempty"` // see pagecache.Conn.Arrival
	Reserved  string `json:",omitempty"` // a dbindex.Keeper, if the connection has reserved the file
	Postponed uint64 `json:",omitempty"` // the file's version, if unlocks have left stores in the kernel
}

type savedHandle struct {
	Number uint64
	Ino    file.Ino
	Flags  uint32
	By     request.SavedOpener
	Task   losses.SavedAttempt `json:",omitzero"`
	Paging bool                `json:",omitempty"` // see inodeClaims.paging

	// A record has none of the following.
	Tied    bool                `json:",omitempty"`
	Holder  losses.SavedAttempt `json:",omitzero"`
	Fence   losses.SavedFence   `json:",omitzero"`
	Locked  bool                `json:",omitempty"`
	Locker  uint32              `json:",omitempty"`
	Owners  []file.Lock         `json:",omitempty"` // that hold locks through it, as of inode.allOf
	Losses  uint64              `json:",omitempty"` // see handle.lossesAdded
	Dropped string              `json:",omitempty"` // for its next fsync
	Refused string              `json:",omitempty"` // see writes.File.Lost
	Kind    dc.Kind             `json:",omitempty"` // of that error
}

// PrepareRestart comes first in a planned restart, while the mount is served. It has the mapped files written back and
// read again, so that their pages have twins when other nodes can write unnoticed. It leaves large ones alone:
// nothing ends the write-back of their pages, which could outlast the stop.
func (f *FS) PrepareRestart(ctx context.Context) {
	f.restarting.Store(true)
	f.kernels.RevokeLong() // while all connections are still open, however their handover ends
	f.recallAllStores(ctx)
	files := slices.DeleteFunc(f.openInodes(), func(n *inode) bool { return !n.pages.Mappable() })
	if len(files) == 0 {
		return
	}
	mapped, _ := mappedFiles(ctx, true) // or all are left alone
	room := int64(twins.MaxHeapBytes)
	for _, n := range files {
		size := n.attr().Size
		if mapped[n.ino] == nil || size > room || ctx.Err() != nil {
			continue
		}
		room -= size
		n.pages.Share()
		if err := n.dropAllPages(ctx); err != nil {
			f.cfg.Log.Warn("cannot write a mapped file back before the restart", "inode", uint64(n.ino), "err", err)
		}
	}
}

// Suspend publishes what the connection has written, and describes its open files for [FS.Resume] in the next daemon.
// No request may run any more. The files stay open and locked until the service is closed. Writes that cannot be
// published by the end of [FS.Close] are lost, which the next daemon learns from the marks.
func (f *FS) Suspend(ctx context.Context) (json.RawMessage, error) {
	f.awaitTasks()
	if !f.guest {
		f.suspended.Store(true)
	}
	members := f.suspendMembers()
	f.detachLong(longlink.SureSuccessor)
	f.kernel.RevokeAll() // the connection outlives this daemon's leases
	f.kernels.Remove(f.kernel)
	if f.guest {
		f.pages.close()
	}
	f.mu.Lock()
	handles, dirs := maps.Clone(f.handles), maps.Clone(f.dirs)
	f.mu.Unlock()
	files := map[*inode][]*handle{}
	for _, h := range handles {
		files[h.inode] = append(files[h.inode], h)
	}
	saved := savedState{
		Committed: len(files) == 0 || f.publishOpen(ctx, files), AllDirs: f.kernel.KnowsHandles(),
		Snapshots: f.snapshots.Save(), Stale: map[file.Ino]losses.StaleFile{}, Flags: f.inherited, Members: members,
	}
	maps.Copy(saved.Stale, f.stale)
	room := maxSavedTwins
	for n, handles := range files {
		saved.Files = append(saved.Files, n.save(handles[0].pages, &room))
		for _, h := range handles {
			s := h.save()
			saved.Handles = append(saved.Handles, s)
			// After its locks were listed, so that a loss between the two is not missed.
			if _, err := h.checkLocks(ctx); err != nil {
				below := max(saved.Stale[n.ino].Below, sequenceOf(s.Number)+1)
				saved.Stale[n.ino] = losses.StaleFile{Below: below, Cause: losses.StaleLocks}
			}
		}
	}
	for number, d := range dirs {
		saved.Dirs = append(saved.Dirs, d.Save(number, d.revived || d.cached != nil))
	}
	return handover.Marshal(saved)
}

// publishOpen tells whether write-back has committed all its changes, or given them up.
func (f *FS) publishOpen(ctx context.Context, files map[*inode][]*handle) (committed bool) {
	ctx, cancel := context.WithTimeout(f.node.AsDaemon(ctx), dc.OpTimeout/2) // the other trees need time too
	defer cancel()
	var all errgroup.Group
	all.SetLimit(flushWorkers)
	for n := range files {
		all.Go(func() error { return n.handOver(ctx) })
	}
	if err := all.Wait(); err != nil {
		f.cfg.Log.Warn("written data could not be published yet", "err", err)
	}
	return f.node.CommitDeferred(ctx) == nil
}

func (n *inode) save(p *connPages, room *int) savedFile {
	var pages []savedPage
	for _, page := range p.Twins.Save(room) {
		pages = append(pages, savedPage(page))
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	s := savedFile{Ino: n.ino, Paged: p.Version(), Pages: pages, Nameless: n.nameless}
	s.Arrival, s.Reserved = p.Arrival(), string(n.savedReservation(p.Key))
	if n.pages.Postponed() != 0 {
		s.Postponed = n.last.Version
	}
	s.Limits, s.Base = n.quota.Save()
	return s
}

// describe gives what does not change while the handle is open.
func (h *handle) describe() savedHandle {
	return savedHandle{Number: h.number, Ino: h.inode.ino, Flags: h.flags, By: h.by.Describe(), Task: h.attempt.Save()}
}

func (h *handle) save() savedHandle {
	n, s := h.inode, h.describe()
	s.Paging, s.Tied, s.Holder = n.paging.Load(), h.tied.Load(), h.holder.Load().ID().Save()
	s.Locked, s.Locker, s.Losses = n.locked.Load(), h.locker.Load(), h.lossesAdded
	if fence := h.fence.Load(); fence != nil {
		s.Fence = losses.SaveFence(*fence)
	}
	n.locking <- struct{}{}
	for all, through := range n.owners {
		if through == h && n.fs.cfg.Service.Holds(all) {
			s.Owners = append(s.Owners, all)
		}
	}
	<-n.locking
	n.mu.Lock()
	defer n.mu.Unlock()
	s.Dropped = losses.TextOf(h.dropped)
	if drops, last := n.writes.Drops(); h.drops != drops {
		s.Dropped = losses.TextOf(last)
	}
	if err := n.writes.Lost(h.condition()); err != nil && h.writable {
		s.Refused, s.Kind = losses.TextOf(err), dc.KindOf(err)
	}
	return s
}
