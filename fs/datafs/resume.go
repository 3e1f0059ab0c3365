package datafs

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/losses"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// A Resumer is a [Service] that continues the open files and locks of an earlier daemon. client.Data is one.
type Resumer interface {
	Opened(ino file.Ino)
	ResumeLocks(l file.Lock) bool
}

// inodeRestart is an inode's part in restarts.
type inodeRestart struct {
	unloaded atomic.Bool   // an earlier daemon has opened it, and load has not succeeded
	loading  chan struct{} // holds a token while load runs

	// Under inode.mu.
	earliest *handle // the oldest resumed handle of the node's own mount, or nil
	recorded uint64  // 1 + the version in its record; 0: it has none
}

// Resume comes after Attach and before the first request. state is what [FS.Suspend] has returned in the previous
// daemon, or empty. Resume makes the handles without asking any other node. Their files are loaded in the background
// or at their first use, and done is called when the background is done.
func (f *FS) Resume(state json.RawMessage, done func()) {
	var saved savedState
	service := f.resumer
	planned := service != nil && json.Unmarshal(state, &saved) == nil
	if !planned {
		if saved = (savedState{}); service != nil {
			saved = f.recorded()
		}
	}
	if !planned && len(state) > 0 && f.guest {
		f.LoseDescriptor()
	}
	f.stale = saved.Stale
	var replaced func()
	if !f.guest {
		replaced = f.resumeMarks(planned)
		if f.takenOver && !saved.Committed {
			f.makeFailedTreesStale()
		}
	}
	if saved.Flags != nil {
		f.inherit(saved.Flags)
	}
	handles := f.resumeFiles(service, &saved)
	f.resumeDirs(service, &saved)
	f.snapshots.Resume(saved.Snapshots)
	if !f.guest {
		replaced()
		f.expectTasks(handles)
		if len(f.staleMappers.handles) > 0 {
			f.done.Go(func() { f.failWaiters(f.staleMappers.has) })
		}
	}
	if inos := f.task.Load().InheritedFiles(); !planned && len(inos) > 0 {
		f.done.Go(func() { f.dropInheritedPages(inos) })
	}
	if len(handles)+len(f.stale) == 0 {
		done()
		return
	}
	f.done.Go(func() {
		f.awaitTasks()
		f.loadAll(handles)
		done()
		for _, h := range handles {
			h.reserveInherited()
		}
	})
}

// A resumedHandle is a handle with what it was made from.
type resumedHandle struct {
	*handle
	saved *savedHandle
}

func (f *FS) resumeFiles(service Resumer, saved *savedState) (handles []resumedHandle) {
	for _, s := range saved.Handles {
		for _, all := range s.Owners {
			if !f.isStale(s.Ino, s.Number) && !service.ResumeLocks(all) {
				f.makeStale(s.Ino, losses.StaleFile{Below: f.first, Cause: losses.StaleLate})
			}
		}
	}
	files, inodes := map[file.Ino]savedFile{}, map[file.Ino]*inode{}
	for _, s := range saved.Files {
		files[s.Ino] = s
		f.ownRecords().Remove(pagesRecord(s.Ino)) // addHandle writes it again
	}
	for i, s := range saved.Handles {
		if f.isStale(s.Ino, s.Number) {
			if s.Number&readBit != 0 {
				f.staleMappers.add(s.Ino, s.Number)
			}
			if f.ownRecords().Remove(s.Number); len(s.Owners) > 0 {
				f.losses.End(s.Task.ID(), losses.LostLocks)
				f.losses.End(s.Holder.ID(), losses.LostLocks)
			}
			continue
		}
		service.Opened(s.Ino)
		n := f.acquire(&file.Content{Attr: file.Attr{Ino: s.Ino}})
		first := inodes[s.Ino] == nil
		if first {
			inodes[s.Ino] = n
			n.resume(files[s.Ino])
			if files[s.Ino].Postponed != 0 {
				service.ResumeLocks(n.storesNote()) // tendStores hands them over, with it or without
			}
		}
		h := f.resumeHandle(n, s)
		h.resumePages(s, files[s.Ino], first)
		h.pages.Arrived(files[s.Ino].Arrival)
		if h.pageUse().Maps {
			h.resumeReservation(service, dbindex.Keeper(files[s.Ino].Reserved))
		}
		if len(s.Owners) > 0 {
			h.resumeMember(service, saved.Members)
		}
		handles = append(handles, resumedHandle{h, &saved.Handles[i]})
	}
	return handles
}

func (n *inode) resume(s savedFile) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nameless = n.nameless || s.Nameless
	if s.Postponed != 0 {
		n.pages.InheritPostponed(s.Postponed)
	}
	if n.last.Version == 0 {
		n.content = nil
		n.unloaded.Store(true)
	}
	n.quota.Resume(s.Limits, s.Base)
}

func (f *FS) resumeHandle(n *inode, s savedHandle) *handle {
	h := &handle{
		inode: n, number: s.Number, by: f.req.ResumeOpener(s.By), flags: s.Flags, lossesAdded: s.Losses,
		losses: n.lossesSoFar(), task: f.task.Load(), attempt: s.Task.ID(),
	}
	if fence := s.Fence.Fence(); !fence.IsZero() {
		h.fence.Store(&fence)
	}
	if h.locker.Store(s.Locker); s.Dropped != "" {
		h.dropped = errors.New(s.Dropped)
	}
	if f.addHandle(h); h.claims != 0 {
		n.use(h, true)
	}
	if s.Tied {
		f.mu.Lock()
		if err := h.tieLocked(h.task); err != nil {
			f.cfg.Log.Warn("cannot record that a file is locked or fenced", "inode", uint64(n.ino), "err", err)
		}
		f.mu.Unlock()
	}
	if s.Locked {
		n.locked.Store(true)
		n.stir()
	}
	n.locking <- struct{}{}
	for _, all := range s.Owners {
		n.setOwner(all, h)
	}
	<-n.locking
	n.mu.Lock()
	defer n.mu.Unlock()
	if !f.guest && (n.earliest == nil || sequenceOf(h.number) < sequenceOf(n.earliest.number)) {
		n.earliest = h
	}
	if s.Refused != "" {
		n.writes.SetLost(h.condition(), dc.Errorf(s.Kind, "", "", "%s", s.Refused))
	}
	return h
}

func (f *FS) resumeDirs(service Resumer, saved *savedState) {
	cached := map[file.Ino]int{}
	for _, s := range saved.Dirs {
		service.Opened(s.Ino)
		d := &dirHandle{Dir: listing.Resume(f.req, s), revived: s.Cached}
		f.mu.Lock()
		f.dirs[s.Number] = d
		f.mu.Unlock()
		if s.Cached {
			cached[s.Ino]++
		}
	}
	if saved.AllDirs {
		f.kernel.ResumeHandles(cached)
	}
}

// loadAll gets the claims of the files back, and drops the pages of those that have just become stale.
func (f *FS) loadAll(handles []resumedHandle) {
	ctx, cancel := context.WithTimeout(f.life, dc.JobRestartLease)
	defer cancel()
	var all errgroup.Group
	all.SetLimit(2 * reclaimWorkers)
	persist := func(try func() error) {
		all.Go(func() error {
			pause := retry.Backoff{First: 50 * time.Millisecond, Max: time.Second}
			for ctx.Err() == nil && errors.Is(try(), dc.Unavailable) && pause.Wait(ctx) {
			}
			return nil // the next request on the handle hears what is wrong
		})
	}
	for ino, stale := range f.stale {
		if !f.guest && stale.Below == f.first && stale.Cause != losses.StaleWriteback {
			persist(func() error {
				err := f.dropPagesOf(ctx, ino)
				if errors.Is(err, unix.ESTALE) || errors.Is(err, unix.ENOENT) { // the file is gone
					return nil
				}
				return err
			})
		}
	}
	loading := map[*inode]bool{}
	for _, h := range handles {
		if !loading[h.inode] {
			loading[h.inode] = true
			persist(h.load)
		}
	}
	_ = all.Wait()
}

// load gets the claims and the content of a resumed file, and finds out what has changed while nobody had claimed it.
func (h *handle) load() error {
	n, f, header := h.inode, h.view, h.by.Header()
	op, stop := h.by.Cleanup(&header)
	defer stop()
	ctx, cancel := context.WithCancel(f.req.WithGroups(op))
	defer cancel()
	defer context.AfterFunc(f.life, cancel)()
	select {
	case n.loading <- struct{}{}:
		defer func() { <-n.loading }()
	case <-ctx.Done():
		return dc.Errorf(dc.Unavailable, "open", n.ino.String(),
			"waited for the file to be opened again: %w", ctx.Err())
	}
	if !n.unloaded.Load() {
		if f.guest && h.pages.Outdated() { // it was loaded for another connection
			f.async.Go(n.followChange)
		}
		return nil
	}
	if err := n.claimAgain(ctx); err != nil {
		return err
	}
	c, err := f.cfg.Service.Open(ctx, n.ino, 0)
	if err != nil {
		return err
	}
	f.cfg.Service.Closed(n.ino)
	f.quotas.Note(c.Attr)
	n.learn(&c)
	n.mu.Lock()
	n.unsynced.Opened(c.Attr)
	earliest := n.earliest
	n.mu.Unlock()
	if earliest != nil {
		if err := earliest.view.checkCommitted(ctx, n.ino, earliest.number); errors.Is(err, dc.Stale) {
			n.locked.Store(true)
			n.mu.Lock()
			n.writes.Forfeit()
			earliest.pages.Inherit(0)
			n.mu.Unlock()
		} else if err != nil {
			return err
		}
	}
	if err := n.checkPages(ctx, c.Attr.Version); err != nil {
		return err
	}
	n.unloaded.Store(false)
	if len(n.pages.Outdated(nil)) > 0 {
		f.async.Go(n.followChange)
	}
	return nil
}

// claimAgain includes file.ClaimBuffer for a file that may be mapped: pages without twins must be written back before
// another node writes.
func (n *inode) claimAgain(ctx context.Context) error {
	want := file.Claim(n.inUse.Load())
	if p := n.pages.Conn(n.fs.own); p != nil && p.Mappable() {
		want |= file.ClaimBuffer
	}
	if want == 0 || n.fs.claims == nil {
		return nil
	}
	n.claiming.Add(1)
	defer n.claiming.Add(-1)
	if err := n.fs.claims.Claim(ctx, n.ino, want, true); !errors.Is(err, dc.Unsupported) {
		return err
	}
	return nil
}
