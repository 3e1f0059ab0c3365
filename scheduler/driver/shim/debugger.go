package shim

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// A debugger needs cgroups and mounts of its own, which the forker's thread has no privileges to give it. So the shim
// starts its own program with debugArgument, and that stage confines itself and becomes the debugger.
const debugArgument = "debugger"

// The descriptors of that stage, after entryFD.
const (
	userNamespaceFD = entryFD + 1 + iota
	firstCgroupFD
)

// stagePath is a tmpfs that only the debugger has. It takes the place of the bundle, which a root must not write to.
const stagePath = bundlePath

type debuggerEntry struct {
	entry
	Cgroups                                  int
	Sandbox, Image, Contained, UserNamespace bool
	Range                                    bool // see Brief.HasRange
	Prepared                                 bool // only the privileges remain to be dropped
}

func (in *instance) spawnDebugger(r *Session, stdio, cgroups []int) (child, error) {
	// nsenter runs as the host's root, and a volume could replace what it loads.
	if in.twoStages() && len(in.shim.Volumes) > 0 {
		return child{}, errors.New("a contained task of root that has volumes needs an image to be debugged")
	}
	e, err := MemoryFile(debuggerEntry{
		entry:   entry{Command: r.Command, Env: r.Env, UID: in.UID, GID: in.GID, Groups: in.Groups},
		Cgroups: len(cgroups), Sandbox: in.Sandbox, Image: in.Runtime != nil, Contained: in.Contained,
		UserNamespace: in.RootID != 0, Range: in.HasRange(),
	})
	if err != nil {
		return child{}, err
	}
	defer unix.Close(e)
	namespace := -1
	if in.RootID != 0 {
		if namespace, err = openUserNamespace(int(in.firstPID.Load())); err != nil {
			return child{}, fmt.Errorf("the task's user namespace: %v", err)
		}
		defer unix.Close(namespace)
	}
	attr := &syscall.ProcAttr{Sys: &syscall.SysProcAttr{Setsid: true, Setctty: r.Terminal != nil}}
	if in.Sandbox {
		attr.Sys.Cloneflags = unix.CLONE_NEWNS
	}
	for _, fd := range slices.Concat(stdio, []int{e, namespace}, cgroups) {
		attr.Files = append(attr.Files, uintptr(fd))
	}
	pid, ended, err := in.shim.forker.track(func() (int, error) {
		return syscall.ForkExec("/proc/self/exe", append(slices.Clone(os.Args), debugArgument), attr)
	})
	return child{pid: pid, ended: ended}, err
}

// enterDebugger is the stage. It returns only if it has failed.
func enterDebugger() int {
	runtime.LockOSThread() // capabilities and the filter belong to a thread
	var e debuggerEntry
	err := takeMemoryFile(entryFD, &e)
	if err == nil && !e.Prepared {
		err = e.prepare()
	}
	if err == nil {
		err = e.execute()
	}
	fmt.Fprintln(os.Stderr, "the debugger cannot be started:", err)
	return cannot(err).Code
}

func (e *debuggerEntry) prepare() error {
	for fd := firstCgroupFD; fd < firstCgroupFD+e.Cgroups; fd++ {
		if _, err := unix.Write(fd, []byte("0")); err != nil {
			return fmt.Errorf("enter its cgroup: %v", err)
		}
		_ = unix.Close(fd)
	}
	if e.Sandbox {
		if err := e.mount(); err != nil {
			return err
		}
	}
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0) // no memory is reserved for it
	if e.UserNamespace {
		return e.joinUserNamespace()
	}
	return nil
}

// mount gives the debugger the files of a task without an image, but for /proc. Breakpoints are written to
// /proc/PID/mem, so that is writable, and has only the processes that the debugger may trace.
func (e *debuggerEntry) mount() error {
	const flags = unix.MS_NOSUID | unix.MS_NODEV
	b := &builder{}
	b.mount("proc", "/proc", "proc", flags|unix.MS_NOEXEC, "subset=pid,hidepid=ptraceable")
	if e.Image { // the sandbox of an image is no chroot, and would allow user namespaces
		b.do("unmount", bundlePath, func() error { return unix.Unmount(bundlePath, unix.MNT_DETACH) })
		b.bind("/", stagePath)
		b.do("chroot", "", func() error { return unix.Chroot(stagePath) })
	}
	b.mount("dc", stagePath, "tmpfs", flags, "mode=755")
	b.do("chdir", WorkPath, func() error { return unix.Chdir(WorkPath) })
	return b.err
}

// joinUserNamespace runs the stage again in the task's user namespace, outside of which nothing unprivileged can trace
// the task. A program with several threads cannot join one, so nsenter(1) does. It runs a copy of this program,
// because the task's root may have no permission to run the original.
func (e *debuggerEntry) joinUserNamespace() error {
	nsenter, err := find("nsenter", []string{"PATH=/usr/bin:/bin"})
	if err != nil {
		return fmt.Errorf("%v; install util-linux on the task's node", err)
	}
	program, err := os.ReadFile("/proc/self/exe")
	if err = errors.Join(err, os.WriteFile(stagePath+"/"+os.Args[0], program, 0o755)); err != nil {
		return err
	}
	e.Prepared = true
	fd, err := MemoryFile(e)
	if err == nil && fd != entryFD {
		err = unix.Dup3(fd, entryFD, 0)
	} else if err == nil {
		_, err = unix.FcntlInt(entryFD, unix.F_SETFD, 0)
	}
	if err != nil {
		return err
	}
	command := append([]string{nsenter, fmt.Sprintf("--user=/proc/self/fd/%d", userNamespaceFD), "--"}, os.Args...)
	return syscall.Exec(nsenter, command, []string{"PATH=" + stagePath})
}

func (e *debuggerEntry) execute() error {
	unix.CloseOnExec(userNamespaceFD)
	if e.Sandbox {
		var sockets []uint32
		if e.Contained { // a Landlock domain would keep it from the host's sockets, but also from tracing the task
			sockets = []uint32{unix.SYS_SOCKET, unix.SYS_SOCKETPAIR}
		}
		var kept []uintptr
		if e.Range { // to reach the processes of all users of the image; they hold only in its user namespace
			kept = []uintptr{unix.CAP_SYS_PTRACE, unix.CAP_DAC_OVERRIDE, unix.CAP_KILL}
		}
		if err := dropPrivileges(kept, append(sockets, deniedCalls(false)...)); err != nil {
			return err
		}
	}
	if os.Geteuid() == 0 {
		if err := e.takeIDs(); err != nil {
			return err
		}
	}
	program, err := find(e.Command[0], e.Env)
	if err != nil {
		return fmt.Errorf("%w; install it on the task's node, or give the path of a copy in /dc/data", err)
	}
	return fmt.Errorf("%s: %w", program, syscall.Exec(program, e.Command, e.Env))
}
