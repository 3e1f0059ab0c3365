package shim

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// live starts the task and waits for its end. Both may hang in the kernel.
func (s *shim) live() {
	if s.supervisor != nil {
		s.ended <- s.supervisor.live()
		return
	}
	pid, err := s.start()
	if err != nil {
		s.ended <- cannot(err)
		return
	}
	s.started <- pid
	s.ended <- exitOf(s.forker.reap(pid))
}

func cannot(err error) Exit {
	exit := Exit{Code: CannotStart, Cause: Failed, Reason: fmt.Sprintf("it cannot be started: %.400v", err)}
	if errors.Is(err, fs.ErrNotExist) {
		exit.Code = NotFound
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
	if s.proc == nil {
		if err := s.prepare(); err != nil {
			return 0, err
		}
	}
	s.keepSyslog()
	if err := s.command.start(); err != nil {
		return 0, err
	}
	s.hostPID.Store(s.onHost(s.command.pid()))
	return s.command.pid(), nil
}

// raiseOOMScore gives the shim the task's score until restore is called, so that what it forks meanwhile inherits it.
func (s *shim) raiseOOMScore() (restore func()) {
	score := "500" // when the node runs out of memory, the kernel is to kill a task and not the daemon
	if s.Expendable {
		score = "1000"
	}
	s.scoring.Lock()
	raised := s.proc.WriteFile("oom_score_adj", []byte(score), 0) == nil
	return func() {
		if raised {
			_ = s.proc.WriteFile("oom_score_adj", []byte("0"), 0)
		}
		s.scoring.Unlock()
	}
}

const (
	workMode   = 0o755
	scriptMode = 0o700
	tempMode   = 0o1777
)

func (s *shim) prepare() (err error) {
	if s.proc, err = os.OpenRoot("/proc/self"); err != nil {
		return err
	}
	unix.Umask(0o022)
	if s.DiskBytes > 0 {
		if err := mountDisk(); err != nil {
			return err
		}
	}
	work := s.scratch(WorkDir)
	err = os.Mkdir(work, workMode)
	if err == nil && s.Script != nil {
		err = errors.Join(os.WriteFile(work+"/"+ScriptFile, s.Script, scriptMode), s.give(work+"/"+ScriptFile))
	}
	if err == nil && s.Slurm.Dcctl != "" && !s.Sandbox {
		err = s.linkSlurm(work + "/" + SlurmDir)
	}
	if err = errors.Join(err, s.give(work), s.forker.open(&s.Brief)); err != nil {
		return err
	}
	if s.Sandbox {
		return s.isolate()
	}
	return os.Chdir(WorkDir)
}

func (b *Brief) give(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	return os.Chown(path, int(b.HostID(b.UID)), int(b.HostID(b.GID)))
}

// stdio makes the task's three descriptors, and begins to keep what comes out of them.
func (in *instance) stdio() (fds []int, err error) {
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
		in.GivePipe(pipe[1])
		_ = unix.SetNonblock(pipe[0], true)
		fds = append(fds, pipe[1])
		in.keep(os.NewFile(uintptr(pipe[0]), stream), stream)
	}
	return fds, nil
}

// keep stores what comes out of a pipe. Only the command has the task's stdout.
func (in *instance) keep(pipe *os.File, stream string) {
	s := in.shim
	switch {
	case in.program != nil:
		in.pumps.Add(1)
		s.pumps.Go(func() {
			defer in.pumps.Done()
			s.supervisor.stderr.pump(pipe, linePrefix(in.program.Name))
		})
	case s.supervisor != nil && stream == Streams[1]:
		s.pumps.Go(func() { s.supervisor.stderr.pump(pipe, "") })
	default:
		k := &keeper{dir: s.dir, stream: stream, segment: s.SegmentBytes}
		s.pumps.Go(func() { k.pump(pipe, s.heard) })
	}
}

func closeAll(fds []int) {
	for _, fd := range fds {
		_ = unix.Close(fd)
	}
}

// onHost translates the pid of a child that has not been reaped: fdinfo gives it in the namespace of the /proc that it is read through.
func (s *shim) onHost(pid int) int64 {
	if !s.Sandbox {
		return int64(pid)
	}
	fd, err := unix.PidfdOpen(pid, 0)
	if err == unix.ESRCH { // with a supervisor it may have been reaped already
		return 0
	} else if err != nil {
		return int64(pid)
	}
	defer unix.Close(fd)
	info, _ := s.proc.ReadFile("fdinfo/" + strconv.Itoa(fd))
	_, rest, _ := bytes.Cut(info, []byte("\nPid:\t"))
	digits, _, _ := bytes.Cut(rest, []byte("\n"))
	n, _ := strconv.ParseInt(string(digits), 10, 64)
	return max(n, 0)
}

// exec runs a command as the task's first process was run, until it ends or the connection does.
func (s *shim) exec(c *Conn, program string, command []string, stdio []int) {
	in := s.instanceOf(program)
	if in == nil {
		closeAll(stdio)
		return
	}
	child, err := in.spawn(&Session{Command: command}, stdio)
	defer child.release()
	if closeAll(stdio); err != nil {
		_ = c.Send(cannot(err))
		return
	}
	defer s.spare(child, false)()
	select {
	case ws := <-child.ended:
		_ = c.Send(exitOf(ws))
	case <-nextOrder(c):
		for _, pid := range child.leaders() {
			_ = unix.Kill(-pid, unix.SIGKILL)
		}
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
