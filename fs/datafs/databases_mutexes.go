package datafs

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/turns"
	"missingos/fs/internal/caller"
	"missingos/fs/internal/mounts"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// This file keeps the locks that stand for LMDB's mutexes, and wakes their waiters, as package turns decides.

var mutexBytes = map[dbindex.Mutexes]uint64{dbindex.Readers: readersByte, dbindex.Writer: writerByte}

// keepMutexes comes before the turn is unlocked.
func (m *member) keepMutexes(ctx context.Context) error {
	own := m.state().Mutexes.Own
	for mutex, at := range mutexBytes {
		if own&mutex == 0 {
			continue
		}
		if err := m.view.cfg.Service.Lock(ctx, m.lock(at, at), true); err != nil {
			return err
		}
	}
	return nil
}

// keptElsewhere gives those of some mutexes that other members keep.
func (m *member) keptElsewhere(ctx context.Context, among dbindex.Mutexes) (kept dbindex.Mutexes, _ error) {
	for mutex, at := range mutexBytes {
		if among&mutex == 0 {
			continue
		}
		if _, found, err := m.view.cfg.Service.Conflict(ctx, m.lock(at, at)); err != nil {
			return 0, err
		} else if found {
			kept |= mutex
		}
	}
	return kept, nil
}

// tendWaiters runs every reclaimLook for each open file.
func (n *inode) tendWaiters() {
	if !n.locked.Load() {
		return
	}
	for _, p := range n.pages.Conns() {
		f := p.Key
		stored, _ := f.members.Load(n.ino)
		m, ok := stored.(*member)
		if !ok || f.restarting.Load() {
			continue
		}
		if ask(m, (*turns.Member).Tend) {
			n.fs.done.Go(m.tend)
		}
	}
}

func (m *member) tend() {
	f, n := m.view, m.index
	f.awaitTasks()
	if f.member(n.ino) != m && m.life.Err() == nil {
		n.lossesSoFar()
		for _, h := range n.formerHolders() {
			_, _ = h.guard(m.life) // which ends its task
		}
		f.failWaiters(func(ino file.Ino) bool { return ino == n.ino })
		return
	}
	defer m.report((*turns.Member).TendEnded)
	if h := m.user(); h != nil {
		_ = h.asOpener(m.wakeWaiters) // the next look tries again
	}
}

// wakeWaiters has the waiters try again, once a holder has had another turn or has died.
func (m *member) wakeWaiters(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()
	defer context.AfterFunc(m.view.own.life, cancel)()
	state := m.state()
	kept, err := m.keptElsewhere(ctx, state.Watched())
	if err != nil {
		return err
	}
	switch state.Tested(kept) {
	case turns.Nothing:
		return nil
	case turns.EndTurn:
		return m.endTurn(ctx)
	}
	select {
	case m.step <- struct{}{}: // the call needs a page
		defer func() { <-m.step }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := m.takeTurn(ctx); err != nil {
		return err
	}
	header, err := m.index.readHeader(ctx, 0)
	if err != nil || m.lacksTurn() || m.view.restarting.Load() {
		return err
	}
	if err := m.view.dropPagesOf(ctx, m.index.ino, header.Futexes()...); err != nil {
		return err
	}
	m.report(func(t *turns.Member) { t.Woke(time.Now()) })
	return nil
}

// abandonMutexes follows a fault that has failed. If that thread is exiting, the kernel cannot free its mutexes.
func (m *member) abandonMutexes(thread uint32) {
	if m.state().Mutexes.Own == 0 || caller.Exiting(thread) != caller.Yes {
		return
	}
	id, known := caller.StatusOf(thread).InnerID()
	if !known {
		return
	}
	m.view.async.Go(func(ctx context.Context) {
		m.step <- struct{}{}
		defer func() { <-m.step }()
		ctx, _ = m.index.asUser(ctx)
		header, _ := m.index.readHeader(ctx, 0)
		dead := ask(m, func(t *turns.Member) dbindex.Mutexes { return t.HolderDied(&header, id) })
		for mutex, at := range mutexBytes {
			if dead&mutex != 0 {
				_ = m.view.cfg.Service.Unlock(ctx, m.lock(at, at)) // it fails only for a part of a range
			}
		}
	})
}

// failWaiters sends SIGBUS to processes that wait for a mutex of another connection, in an index whose locks they have
// lost. They cannot be woken, and their next fault would raise that signal too. It returns when they have unmapped it.
func (f *FS) failWaiters(lost func(file.Ino) bool) {
	device, err := mounts.DeviceOf(f.pages.root)
	if err != nil { // the task has ended
		return
	}
	processes := caller.Processes()
	for life := f.own.life; len(processes) > 0 && retry.Sleep(life, time.Second); {
		processes = slices.DeleteFunc(processes, func(process uint32) bool {
			mapped := false
			err := caller.EachMapping(life, process, func(m caller.Mapping) {
				ino, name := file.Ino(m.Inode), strings.TrimSuffix(m.Path, " (deleted)")
				isIndex := namesIndex(name, dbindex.LMDB)
				if m.Device == device && m.Offset == 0 && isIndex && lost(ino) && f.member(ino) == nil {
					mapped = true
					signalWaiters(process, m.Start)
				}
			})
			return err == nil && !mapped
		})
	}
}

func signalWaiters(process uint32, header uint64) {
	for _, call := range caller.Calls(process) {
		address, _ := call.Argument(0)
		value, _ := call.Argument(2)
		if call.Is(unix.SYS_FUTEX) && address-header < dbindex.HeaderBytes && dbindex.WaitsForRemote(uint32(value)) {
			_ = unix.Kill(int(process), unix.SIGBUS) // that thread may block it
		}
	}
}
