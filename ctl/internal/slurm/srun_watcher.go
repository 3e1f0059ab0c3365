package slurm

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/ctl/internal/resumable"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// A watcher is a process that cleans up after an srun or salloc that was killed. Detached helpers cannot tell that from
// a restart of a daemon, and would wait for resumeTimeout. They still do if there is no watcher. It may be nil.
type watcher struct {
	e *Env

	mu     sync.Mutex
	cmd    *exec.Cmd      // started by the first add
	input  io.WriteCloser // nil if it could not be started
	duties int
}

// watchScript collects the duties, and becomes the helper "watch" when srun has gone. Until then it costs little
// memory. Descriptor 3 is this program.
const watchScript = `set -f; all=; while read -r duty; do all="$all $duty"; done; exec /proc/self/fd/3 "$@" $all`

// dutyFormat has a linkAddress and a mark that keeps its ID from being empty. A second mention withdraws a duty.
const dutyFormat = "%s %d :%s\n"

// add gives the watcher a helper to hang up or, without an ID, a job to stop, until release is called.
func (w *watcher) add(at linkAddress) (release func()) {
	if w == nil {
		return func() {}
	}
	w.tell(at, 1)
	return func() { w.tell(at, -1) }
}

func (w *watcher) tell(at linkAddress, change int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.cmd == nil {
		w.startLocked()
	}
	if w.duties += change; w.input != nil {
		_, _ = fmt.Fprintf(w.input, dutyFormat, at.Job, at.Task, at.ID) // it may have been killed
	}
}

func (w *watcher) startLocked() {
	mount, _ := w.e.Mount() // it has been found
	mount, _ = filepath.Abs(mount)
	w.cmd = exec.Command("/bin/sh", append([]string{"-c", watchScript}, helperCommand("watch", mount)...)...)
	program, err := os.OpenFile("/proc/self/exe", unix.O_PATH, 0)
	if err != nil {
		return
	}
	defer program.Close()
	w.cmd.Env, w.cmd.Dir, w.cmd.ExtraFiles = []string{"DC_MOUNT=" + mount}, "/", []*os.File{program}
	w.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if input, err := w.cmd.StdinPipe(); err == nil && w.cmd.Start() == nil {
		w.input = input
	}
}

// close ends the watcher, unless that has something left to do when this process exits.
func (w *watcher) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.input != nil && w.duties == 0 {
		_, _ = w.cmd.Process.Kill(), w.cmd.Wait()
	}
}

// watch does the duties that are left.
func (e *Env) watch(ctx context.Context, mount string, duties []string) error {
	e.Mount = func() (string, error) { return mount, nil }
	left := map[linkAddress]bool{}
	for ; len(duties) >= 3; duties = duties[3:] {
		task, _ := strconv.Atoi(duties[1])
		at := linkAddress{duties[0], task, strings.TrimPrefix(duties[2], ":")}
		if left[at] = !left[at]; !left[at] {
			delete(left, at)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	var all sync.WaitGroup
	for at := range left {
		all.Go(func() { _, _ = chans.Await(ctx, 0, func() error { return e.cleanUp(ctx, at) }) })
	}
	all.Wait()
	return nil
}

func (e *Env) cleanUp(ctx context.Context, at linkAddress) error {
	if at.ID == "" {
		ctl, _ := e.path(at.Job, "ctl")
		for {
			err := e.control(at.Job, "stop")
			if err == nil || isRefusal(err) && !e.mayLackMount(err, ctl) || !retry.Sleep(ctx, resumePause) {
				return err
			}
		}
	}
	return e.insist(ctx, at, isDenied, func() error {
		conn, err := e.openRelay(at)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err = resumable.HangUpOn(conn); err == nil {
			_, err = io.Copy(io.Discard, conn)
		}
		return err
	})
}
