package datafs

import (
	"context"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/losses"
	"missingos/fs/internal/caller"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// When two connections of a node store to the same bytes, the one that came to the file later fails
// (docs/design/mount.md#shared-memory).

// awaitEarlier comes before pages are written back. Connections that were there first write theirs back first, if they
// have any of the same, so that a clash is found before a store of the newcomer counts.
func (h *handle) awaitEarlier(ctx context.Context, pages file.Range) {
	n := h.inode
	earlier := slices.DeleteFunc(h.pages.Earlier(), func(p *connPages) bool {
		return p.MayHoldPage() || !p.Twins.HasAny(pages.From, pages.To) // a write that holds one may wait for the caller
	})
	n.awaitEach(ctx, h.pages, earlier, n.dropPages)
}

// settleClashes compares pages that are written back at off with the file's present bytes. It returns an error if
// they must not count. Otherwise they replace what later connections have stored there, and those fail.
func (h *handle) settleClashes(present []byte, off int64, data []byte) error {
	var losers []*FS
	for _, s := range h.pages.LacksStores(off, off+int64(len(present))) {
		from, to := s.From-off, s.To-off
		if !h.pages.Twins.Clash(present[from:to], s.From, data[from:to]) {
			continue
		}
		if s.Earlier {
			h.view.failMappers(h.inode)
			return h.clashError()
		}
		if !slices.Contains(losers, s.By) {
			losers = append(losers, s.By)
		}
	}
	for _, loser := range losers {
		loser.failMappers(h.inode)
		_ = h.clashError() // for the line in the node's errors
	}
	return nil
}

// failMappers is for a connection whose stores to a file are lost. Few programs call msync, so the next fault fails
// too, a task is ended, and any other program gets SIGBUS. The kernel does not say whose stores it writes back, so that
// holds for all that could map the file.
func (f *FS) failMappers(n *inode) {
	f.mu.Lock()
	handles := slices.Collect(maps.Values(f.handles))
	f.mu.Unlock()
	for _, h := range handles {
		if h.inode != n || !h.pageUse().Maps || h.clashed.Swap(true) {
			continue
		}
		h.task.End(losses.LostStores)
		if h.task == nil && !f.guest && h.stored.Load() {
			h.signalOpener()
		}
	}
}

// signalOpener sends SIGBUS to the process that has opened h, unless its id may have gone to another since.
func (h *handle) signalOpener() {
	process, _, known := caller.StatusOf(h.opener()).Process()
	if !known || int(process) == os.Getpid() {
		return
	}
	if started, known := caller.Started(process); known && started <= h.openedAt {
		_ = unix.Kill(int(process), unix.SIGBUS) // it may have ended
	}
}

func (h *handle) clashError() error {
	return h.refuseSharing(dc.Errorf(dc.Conflict, "mmap", h.inode.ino.String(),
		"two tasks, or a task and the host, have stored to the same bytes, and share no memory, so the later one "+
			"fails; lock the file around such stores, or run both programs in one task"))
}

// refuseSharing returns err. A task may not live to read its own .dc/errors, so that of the node gets a line too.
func (h *handle) refuseSharing(err error) error {
	if h.view.guest {
		h.reportToNode(err)
	}
	return err
}

func (h *handle) reportToNode(err error) {
	header := h.by.Header()
	header.Unique = 0 // it is no request of that connection
	ctx, stop := h.view.own.door.Context(nil, &header, dc.OpTimeout)
	defer stop()
	synth.Report(ctx, err)
}
