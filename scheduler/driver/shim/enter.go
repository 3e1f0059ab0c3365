package shim

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A task with Brief.RootID runs in a user namespace. A new one gives its first process every capability, and Go cannot
// run code between fork and exec. So the forker starts the shim's own program in the namespace, with enterArgument, and
// that second stage drops the privileges and becomes the task's process.
const enterArgument = "enter"

// The descriptors of the second stage.
const (
	entryFD   = 3 + iota // an entry
	failureFD            // a pipe for an errno, which a successful exec closes
)

// An entry is what the second stage is to become. The environment is passed in it, because the task's variables must
// not steer a program that has privileges.
type entry struct {
	Program      string
	Command, Env []string
	UID, GID     uint32
	Groups       []uint32
	Kept         []uintptr // capabilities of root
	Nested       bool      // see Brief
}

// rangeCapabilities are those of root in a range, as in an image. They hold only for its files and processes.
var rangeCapabilities = []uintptr{
	unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_KILL, unix.CAP_SETGID,
	unix.CAP_SETPCAP, unix.CAP_SETUID, unix.CAP_NET_BIND_SERVICE,
}

// HasRange tells whether RootID begins a range of the host's ids, which has all users of the task's image.
func (b *Brief) HasRange() bool { return dc.IsImageID(b.RootID) }

// HostID translates a uid or gid of the task to the host's.
func (b *Brief) HostID(id uint32) uint32 {
	switch {
	case b.HasRange():
		return dc.ImageHostID(b.RootID, id)
	case id == 0:
		return b.RootID
	}
	return id
}

// RangeMappings are those of a user namespace with the range that begins at first. Its last id is that of the user or
// group whom the task starts as, if that is too large for the range.
func RangeMappings(first, start uint32) []syscall.SysProcIDMap {
	return []syscall.SysProcIDMap{
		{ContainerID: 0, HostID: int(first), Size: dc.LastImageID},
		{ContainerID: int(max(start, dc.LastImageID)), HostID: int(first + dc.LastImageID), Size: 1},
	}
}

// Mappings are those of the user namespace of a task that has a RootID.
func (b *Brief) Mappings() (uids, gids []syscall.SysProcIDMap) {
	if b.HasRange() {
		return RangeMappings(b.RootID, max(b.UID, b.OwnerUID)), RangeMappings(b.RootID, max(b.GID, b.OwnerGID))
	}
	return IDMappings(b.RootID), IDMappings(b.RootID)
}

// GivePipe lets the task open a pipe again by a name such as /dev/stdout, also after it has switched users. That name
// leads through /proc to a descriptor, so only those can use it who could use the descriptor.
func (b *Brief) GivePipe(fd int) {
	if _ = unix.Fchown(fd, int(b.HostID(b.UID)), int(b.HostID(b.GID))); b.HasRange() {
		_ = unix.Fchmod(fd, 0o666)
	}
}

// IDMappings are those of a user namespace in which 0 is the host's rootID, and all other ids are themselves. The
// host's 0 has no id in it.
func IDMappings(rootID uint32) []syscall.SysProcIDMap {
	return []syscall.SysProcIDMap{
		{ContainerID: 0, HostID: int(rootID), Size: 1},
		{ContainerID: 1, HostID: 1, Size: int(rootID - 1)},
		{ContainerID: int(rootID + 1), HostID: int(rootID + 1), Size: int(math.MaxUint32 - rootID - 1)},
	}
}

// MemoryFile returns a descriptor of a file in memory that holds v as JSON, at offset 0.
func MemoryFile(v any) (int, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return 0, err
	}
	fd, err := unix.MemfdCreate("dc", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, err
	}
	if n, err := unix.Pwrite(fd, text, 0); n != len(text) {
		_ = unix.Close(fd)
		return 0, errors.Join(err, io.ErrShortWrite)
	}
	return fd, nil
}

// takeMemoryFile reads and closes what MemoryFile has made.
func takeMemoryFile(fd uintptr, v any) error {
	f := os.NewFile(fd, "memfd")
	defer f.Close()
	return json.NewDecoder(f).Decode(v)
}

// twoStages tells whether the shim makes the user namespace. That of an image is the runtime's work.
func (b *Brief) twoStages() bool { return b.RootID != 0 && b.Runtime == nil }

// keepRoot parts the thread's root and umask from those of the rest of the shim.
func (f *forker) keepRoot() error {
	return f.onThread(func() error {
		err := unix.Unshare(unix.CLONE_FS)
		unix.Umask(0o022) // it is 0 while the sandbox is built
		return err
	})
}

// forkEntering is syscall.ForkExec by way of the second stage. It runs on the forker's thread, whose root is site
// unless the task is nested.
func (f *forker) forkEntering(program string, command []string, attr *syscall.ProcAttr) (int, error) {
	b := f.brief
	var kept []uintptr
	if b.HasRange() {
		kept = rangeCapabilities
	}
	top := rootInSite
	if b.Nested { // without that capability, root could not map itself into a new namespace
		top, kept = "", append(slices.Clone(kept), unix.CAP_SETFCAP)
	}
	e, err := MemoryFile(entry{program, command, attr.Env, b.UID, b.GID, b.Groups, kept, b.Nested})
	if err != nil {
		return 0, err
	}
	defer unix.Close(e)
	failures, theirs, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer failures.Close()
	attr.Env, attr.Dir = []string{"GOMAXPROCS=1"}, cmp.Or(attr.Dir, WorkPath)
	attr.Files = append(attr.Files, uintptr(e), theirs.Fd())
	sys := attr.Sys
	sys.Cloneflags, sys.Chroot = sys.Cloneflags|unix.CLONE_NEWUSER, top
	sys.UidMappings, sys.GidMappings = b.Mappings()
	sys.GidMappingsEnableSetgroups = true
	// The second stage begins as the host's root, since the task's ids may have no permission to run our program.
	sys.Credential = nil
	sys.AmbientCaps = append([]uintptr{unix.CAP_SETUID, unix.CAP_SETGID, unix.CAP_SETPCAP}, kept...)
	pid, err := syscall.ForkExec("/proc/self/exe", append(slices.Clone(os.Args), enterArgument), attr)
	if theirs.Close(); err != nil {
		return 0, fmt.Errorf("its user namespace cannot be made (%v): see dcctl doctor", err)
	}
	digits, _ := io.ReadAll(failures)
	if errno, err := strconv.Atoi(string(digits)); err == nil {
		return 0, syscall.Errno(errno) // reap buries the process
	}
	return pid, nil
}

// enter is the second stage. It returns only if it has failed.
func enter() int {
	runtime.LockOSThread() // capabilities, ids and the filter belong to a thread, and exec ends all others
	unix.CloseOnExec(failureFD)
	var e entry
	err := takeMemoryFile(entryFD, &e)
	if err == nil {
		err = e.become()
	}
	errno := unix.EINVAL
	errors.As(err, &errno)
	_, _ = unix.Write(failureFD, strconv.AppendInt(nil, int64(errno), 10))
	return CannotStart
}

func (e *entry) become() error {
	if err := errors.Join(dropPrivileges(e.Kept, deniedCalls(e.Nested)), e.takeIDs()); err != nil {
		return err
	}
	return syscall.Exec(e.Program, e.Command, e.Env)
}

func (e *entry) takeIDs() error {
	groups := make([]int, len(e.Groups))
	for i, g := range e.Groups {
		groups[i] = int(g)
	}
	if err := unix.Setgroups(groups); err != nil {
		return err
	}
	// Those of package unix would interrupt every thread to change its ids too.
	for _, call := range [][2]uintptr{{unix.SYS_SETGID, uintptr(e.GID)}, {unix.SYS_SETUID, uintptr(e.UID)}} {
		if _, _, errno := unix.RawSyscall(call[0], call[1], 0, 0); errno != 0 {
			return errno
		}
	}
	return nil
}
