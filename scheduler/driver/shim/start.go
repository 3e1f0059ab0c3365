package shim

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// live starts the task and waits for its end. Both may hang in the kernel.
func (s *shim) live() {
	pid, err := s.start()
	if err != nil {
		s.ended <- cannot(err)
		return
	}
	s.started <- pid
	s.ended <- exitOf(s.forker.reap(pid))
}

func cannot(err error) Exit {
	exit := Exit{Code: 126, Cause: Failed, Reason: fmt.Sprintf("it cannot be started: %.400v", err)}
	if errors.Is(err, fs.ErrNotExist) {
		exit.Code = 127
	}
	return exit
}

func exitOf(ws unix.WaitStatus) Exit {
	switch {
	case ws.Signaled():
		return Exit{Code: 128 + int(ws.Signal()), Reason: "ended by signal " + unix.SignalName(ws.Signal())}
	case ws.ExitStatus() != 0:
		return Exit{Code: ws.ExitStatus(), Reason: fmt.Sprintf("exit status %d", ws.ExitStatus())}
	}
	return Exit{}
}

func (s *shim) start() (pid int, err error) {
	proc, err := os.OpenRoot("/proc/self") // of the host
	if err != nil {
		return 0, err
	}
	defer proc.Close()
	if err := s.prepare(); err != nil {
		return 0, err
	}
	stdio, err := s.stdio()
	defer closeAll(stdio)
	if err != nil {
		return 0, err
	}
	if s.Expendable && proc.WriteFile("oom_score_adj", []byte("1000"), 0) == nil {
		defer proc.WriteFile("oom_score_adj", []byte("0"), 0) // the task has inherited it
	}
	if s.Runtime != nil {
		pid, err = s.startContainer(stdio)
	} else {
		pid, _, err = s.forker.fork(s.Command, stdio)
	}
	if err == nil {
		s.hostPID.Store(hostPID(proc, pid))
	}
	return pid, err
}

func (s *shim) prepare() error {
	err := os.Mkdir(WorkDir, 0o755)
	if err == nil && s.Script != nil {
		err = errors.Join(os.WriteFile(WorkDir+"/"+ScriptFile, s.Script, 0o700), s.give(WorkDir+"/"+ScriptFile))
	}
	if err = errors.Join(err, s.give(WorkDir), s.forker.open(&s.Brief)); err != nil {
		return err
	}
	if s.Sandbox {
		return s.isolate()
	}
	return os.Chdir(WorkDir)
}

func (s *shim) give(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	return os.Chown(path, int(s.UID), int(s.GID))
}

// stdio makes the task's three descriptors, and begins to keep what comes out of them.
func (s *shim) stdio() (fds []int, err error) {
	null, err := unix.Open(os.DevNull, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	fds = []int{null}
	for _, stream := range Streams {
		var pipe [2]int
		if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
			return fds, err
		}
		_ = unix.Fchown(pipe[1], int(s.UID), int(s.GID)) // or /dev/stdout cannot be opened
		_ = unix.SetNonblock(pipe[0], true)
		fds = append(fds, pipe[1])
		k := &keeper{dir: s.dir, stream: stream, segment: s.SegmentBytes}
		s.pumps.Go(func() { k.pump(os.NewFile(uintptr(pipe[0]), stream), s.nudge) })
	}
	return fds, nil
}

func closeAll(fds []int) {
	for _, fd := range fds {
		_ = unix.Close(fd)
	}
}

// hostPID translates the pid of a child that has not been reaped: fdinfo gives it in the namespace of the /proc that it is read through.
func hostPID(proc *os.Root, pid int) int64 {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return int64(pid)
	}
	defer unix.Close(fd)
	info, _ := proc.ReadFile("fdinfo/" + strconv.Itoa(fd))
	_, rest, _ := bytes.Cut(info, []byte("\nPid:\t"))
	digits, _, _ := bytes.Cut(rest, []byte("\n"))
	n, _ := strconv.ParseInt(string(digits), 10, 64)
	return max(n, 0)
}

func (s *shim) runtime(args ...string) []string {
	return slices.Concat(s.Runtime, []string{"--root", bundlePath + "/state", "--log", bundlePath + "/log"}, args)
}

// startContainer lets the runtime start the image's process and leave: that becomes the shim's child.
func (s *shim) startContainer(stdio []int) (int, error) {
	const pidFile = bundlePath + "/pid"
	runtime, _, err := s.forker.fork(s.runtime("run", "--detach", "--no-new-keyring", "--pid-file", pidFile, "--bundle", bundlePath, "task"), stdio)
	if err != nil {
		return 0, err
	}
	var ws unix.WaitStatus
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Wait4(runtime, &ws, 0, nil)
	}
	if err != nil || ws != 0 {
		log, _ := os.ReadFile(bundlePath + "/log")
		_, said, _ := strings.Cut(string(log), "level=error msg=")
		if said, _, _ = strings.Cut(said, "\n"); strings.Contains(said, "no such file") || strings.Contains(said, "not found") {
			return 0, fmt.Errorf("%w: %s", fs.ErrNotExist, said)
		}
		return 0, fmt.Errorf("%s: %s %s", s.Runtime[0], exitOf(ws).Reason, said)
	}
	digits, err := os.ReadFile(pidFile)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(digits))
}

// exec runs a command as the task's first process was run, until it ends or the connection does.
func (s *shim) exec(c *Conn, command []string, stdio []int) {
	if !s.running.Load() {
		closeAll(stdio)
		return
	}
	pidFile := fmt.Sprintf("%s/pid.%d", bundlePath, Now())
	if s.Runtime != nil {
		command = append(s.runtime("exec", "--pid-file", pidFile, "task"), command...)
		defer os.Remove(pidFile)
	}
	pid, ended, err := s.forker.fork(command, stdio)
	if closeAll(stdio); err != nil {
		_ = c.Send(cannot(err))
		return
	}
	gone := make(chan struct{})
	go func() {
		_, _ = c.Receive(&Order{})
		close(gone)
	}()
	select {
	case ws := <-ended:
		_ = c.Send(exitOf(ws))
	case <-gone:
		if digits, _ := os.ReadFile(pidFile); s.Runtime != nil {
			if inner, _ := strconv.Atoi(string(digits)); inner > 1 {
				_ = unix.Kill(-inner, unix.SIGKILL)
			}
		}
		_ = unix.Kill(-pid, unix.SIGKILL)
	}
}

// Descendants lists the processes below one.
func Descendants(pid int) (all []int) {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, t := range threads {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/children", pid, t.Name()))
		for _, f := range bytes.Fields(text) {
			if child, err := strconv.Atoi(string(f)); err == nil {
				all = append(append(all, child), Descendants(child)...)
			}
		}
	}
	return all
}
