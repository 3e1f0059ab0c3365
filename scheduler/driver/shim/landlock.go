package shim

import (
	"fmt"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/imagestep"
)

// The versions of Landlock (landlock(7)) that can keep a task from Unix sockets that it has not made itself.
const (
	AbstractSocketsABI = 6 // Linux 6.12
	SocketFilesABI     = 9 // Linux 7.1
)

// LandlockABI is the kernel's version of Landlock, or 0 if that is missing or turned off.
func LandlockABI() int {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return 0
	}
	return int(version)
}

// restrictSockets keeps what this thread starts from the host's Unix sockets, as far as the kernel can. taskRoot is the
// task's root as this thread sees it. Nothing can mount under a rule about files, so there is none for a task that
// mounts: one with nested containers, or an image, which shows none of the host's files anyway.
func (f *forker) restrictSockets(taskRoot string, mounts bool, sockets ...string) error {
	abi := LandlockABI()
	if abi < AbstractSocketsABI {
		return nil
	}
	attr := unix.LandlockRulesetAttr{Scoped: unix.LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET}
	if f.brief.PrivateNetwork && len(f.brief.Further) > 0 { // all abstract sockets there are those of its programs
		attr.Scoped = 0
	}
	allowed := map[string]uint64{}
	if !mounts && abi >= SocketFilesABI {
		// With any rule about files, moving one to another directory is refused unless it is allowed.
		attr.Handled_access_fs = unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX | unix.LANDLOCK_ACCESS_FS_REFER
		allowed[taskRoot] = unix.LANDLOCK_ACCESS_FS_REFER
		for _, path := range sockets {
			allowed[filepath.Join(taskRoot, path)] = unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX
		}
	}
	if attr == (unix.LandlockRulesetAttr{}) {
		return nil
	}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET,
		uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return fmt.Errorf("landlock: %v", errno)
	}
	defer unix.Close(int(ruleset))
	for dir, access := range allowed {
		if err := allowBeneath(ruleset, dir, access); err != nil {
			return fmt.Errorf("landlock: %s: %v", dir, err)
		}
	}
	for _, dir := range f.sharedDirs {
		if attr.Handled_access_fs == 0 {
			break
		}
		if err := addRule(ruleset, dir, unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX); err != nil {
			return fmt.Errorf("landlock: %v", err)
		}
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0); errno != 0 {
		return fmt.Errorf("landlock: %v", errno)
	}
	return nil
}

// sockets lists the shim's sockets that the forker's children may reach, or their directories. A step in an image gets
// no directory, since it could have one of the host mounted below that.
func (f *forker) sockets() []string {
	switch {
	case f.inImage:
		return []string{SyslogPath}
	case f.brief.hasImageSteps():
		return []string{filepath.Dir(SyslogPath), imagestep.Socket}
	}
	return []string{filepath.Dir(SyslogPath)}
}

func allowBeneath(ruleset uintptr, dir string, access uint64) error {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return addRule(ruleset, fd, access)
}

func addRule(ruleset uintptr, fd int, access uint64) error {
	rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE,
		ruleset, unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}
