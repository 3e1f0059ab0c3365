package datafs

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/host"
	"missingos/fs/datafs/internal/turns"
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
	const exiting = 0x4 // PF_EXITING
	process, err := procfs.NewProc(int(thread))
	if err != nil || m.state().Mutexes.Own == 0 {
		return
	}
	stat, _ := process.Stat()
	status, _ := process.NewStatus()
	if stat.Flags&exiting == 0 || len(status.NSpids) == 0 {
		return
	}
	m.view.blocks.background(func(ctx context.Context) {
		m.step <- struct{}{}
		defer func() { <-m.step }()
		ctx, _ = m.index.asUser(ctx)
		header, _ := m.index.readHeader(ctx, 0)
		id := uint32(status.NSpids[len(status.NSpids)-1])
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
	processes, _ := host.Processes()
	for life := f.own.life; len(processes) > 0 && retry.Sleep(life, time.Second); {
		processes = slices.DeleteFunc(processes, func(p procfs.Proc) bool {
			mapped := false
			err := eachMapping(life, dropWithin, procfs.Procs{p}, func(m *procfs.ProcMap) {
				ino, name := file.Ino(m.Inode), strings.TrimSuffix(m.Pathname, " (deleted)")
				isIndex := namesIndex(name, dbindex.LMDB)
				if m.Dev == device && m.Offset == 0 && isIndex && lost(ino) && f.member(ino) == nil {
					mapped = true
					signalWaiters(p.PID, m.StartAddr)
				}
			})
			return err == nil && !mapped
		})
	}
}

func signalWaiters(pid int, header uintptr) {
	threads, _ := procfs.AllThreads(pid)
	for _, thread := range threads {
		var number, address, operation, value uintptr
		call, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", thread.PID))
		_, _ = fmt.Sscan(string(call), &number, &address, &operation, &value)
		if number == unix.SYS_FUTEX && address-header < dbindex.HeaderBytes && dbindex.WaitsForRemote(uint32(value)) {
			_ = unix.Kill(pid, unix.SIGBUS) // that thread may block it
		}
	}
}
