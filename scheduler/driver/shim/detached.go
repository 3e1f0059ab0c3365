package shim

import (
	"path/filepath"

	"golang.org/x/sys/unix"
)

// detaches tells whether the runtime is to start a command and leave. Otherwise crun adopts what the command leaves in
// the background, and waits for that too. With a pid namespace, process 1 adopts it. A terminal needs the runtime.
func (s *shim) detaches(r *Session) bool {
	return filepath.Base(s.Runtime[0]) == "crun" && s.Docker == nil && r.Terminal == nil
}

// keepOrphans has reap keep the statuses of unknown children until done is called. A detached command can end before
// its runtime has written its pid.
func (f *forker) keepOrphans() (done func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.detaching == 0 {
		f.orphans = map[int]unix.WaitStatus{}
	}
	f.detaching++
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.detaching--
		if f.detaching == 0 {
			f.orphans = nil
		}
	}
}

// followDetached gives the status of the command that a runtime starts, or the runtime's if it fails. The caller must
// have called keepOrphans before the fork.
func (f *forker) followDetached(runtime child) chan unix.WaitStatus {
	ended, done := make(chan unix.WaitStatus, 1), f.keepOrphans()
	go func() {
		defer done()
		ws := <-runtime.ended
		command := runtime.leaders()[0]
		f.mu.Lock()
		defer f.mu.Unlock()
		switch early, reaped := f.orphans[command]; {
		case ws != 0 || command == runtime.pid:
			ended <- ws
		case reaped:
			ended <- early
		default:
			f.waiters[command] = ended
		}
	}()
	return ended
}
