package datafs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/fs/datafs/internal/host"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// A turn can end while a thread holds one of LMDB's mutexes. Its member then keeps a lock for that mutex until its next
// turn, which shows the others that the holder lives. A futex belongs to one connection, so the release wakes no waiter
// elsewhere. Their own daemon does that.

// mutexState is what a member knows of the mutexes. It is saved for the next daemon.
type mutexState struct {
	Own     dbindex.Mutexes `json:",omitempty"` // held on its connection at the end of its last turn
	Remote  dbindex.Mutexes `json:",omitempty"` // held elsewhere at the beginning of that turn, or of the present one
	Waiters bool            `json:",omitempty"` // a thread has begun to wait for such a one in a past turn
}

var mutexBytes = map[dbindex.Mutexes]uint64{dbindex.Readers: readersByte, dbindex.Writer: writerByte}

func (m *member) state() (_ mutexState, hasTurn bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mutexes, m.hasTurn
}

// keepMutexes comes before the turn is unlocked.
func (m *member) keepMutexes(ctx context.Context) error {
	state, _ := m.state()
	for mutex, at := range mutexBytes {
		if state.Own&mutex == 0 {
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
		if state, hasTurn := m.state(); !state.Waiters && (state.Remote == 0 || !hasTurn) || m.tended.Swap(true) {
			continue
		}
		n.fs.done.Go(func() {
			if f.member(n.ino) != m {
				f.failWaiters(func(ino file.Ino) bool { return ino == n.ino })
				return
			}
			defer m.tended.Store(false)
			if h := m.user(); h != nil {
				_ = h.asOpener(m.wakeWaiters) // the next look tries again
			}
		})
	}
}

// wakeWaiters has the waiters try again, once a holder has had another turn or has died.
func (m *member) wakeWaiters(ctx context.Context) error {
	state, hasTurn := m.state()
	if kept, err := m.keptElsewhere(ctx, state.Remote); err != nil || kept != 0 && kept == state.Remote {
		return err
	}
	if hasTurn && state.Remote != 0 { // the next turn repairs the index
		return m.endTurn(ctx)
	}
	if err := m.beginTurn(ctx); err != nil {
		return err
	}
	select {
	case m.step <- struct{}{}: // the call needs a page
		defer func() { <-m.step }()
	case <-ctx.Done():
		return ctx.Err()
	}
	header, err := m.index.readHeader(ctx, 0)
	if err != nil || m.lacksTurn() || m.life.Err() != nil {
		return err
	}
	err = m.view.dropPagesOf(ctx, m.index.ino, header.Futexes()...)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mutexes.Waiters = err != nil
	return err
}

// failWaiters sends SIGBUS to threads that wait for a mutex of another connection, in an index whose locks they have
// lost. They cannot be woken, and their next fault would raise that signal too. It returns when they have unmapped it.
func (f *FS) failWaiters(lost func(file.Ino) bool) {
	processes, _ := host.Processes()
	for life := f.own.life; len(processes) > 0 && retry.Sleep(life, time.Second); {
		processes = slices.DeleteFunc(processes, func(p procfs.Proc) bool {
			mapped := false
			err := eachMapping(life, dropWithin, procfs.Procs{p}, func(m *procfs.ProcMap) {
				ino := file.Ino(m.Inode)
				if m.Perms.Shared && m.Offset == 0 && strings.Contains(filepath.Base(m.Pathname), "lock") &&
					lost(ino) && f.member(ino) == nil && (mappedInodes{ino: {m.Dev}}).through(f, ino) {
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
			_ = unix.Tgkill(pid, thread.PID, unix.SIGBUS) // it may have ended
		}
	}
}
