package mounts

import (
	"errors"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

// Mount attaches a new FUSE connection at path and returns its device. Root's is for all users; others would need
// user_allow_other in /etc/fuse.conf.
func Mount(path string, maxReadBytes int) (device int, err error) {
	options := fmt.Sprintf("default_permissions,max_read=%d", maxReadBytes)
	if os.Geteuid() == 0 {
		options += ",allow_other"
		if device, err := mountAsRoot(path, options); err == nil {
			return device, nil
		}
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(pair[0])
	theirs := os.NewFile(uintptr(pair[1]), "fusermount")
	cmd := fusermount("-o", options+",fsname="+Name+",subtype="+Name, "--", path)
	cmd.Env, cmd.ExtraFiles, cmd.Stderr = []string{"_FUSE_COMMFD=3"}, []*os.File{theirs}, os.Stderr
	if err := errors.Join(cmd.Run(), theirs.Close()); err != nil {
		return 0, fmt.Errorf("fusermount3: %w", err)
	}
	control := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(pair[0], make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC|unix.MSG_DONTWAIT)
	if messages, _ := unix.ParseSocketControlMessage(control[:n]); err == nil && len(messages) == 1 {
		if fds, _ := unix.ParseUnixRights(&messages[0]); len(fds) == 1 {
			return fds[0], nil
		}
	}
	return 0, errors.Join(errors.New("fusermount3 has returned no descriptor"), err)
}

func mountAsRoot(path, options string) (device int, err error) {
	if device, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return 0, err
	}
	options += fmt.Sprintf(",fd=%d,rootmode=%o,user_id=0,group_id=%d", device, unix.S_IFDIR, os.Getegid())
	if err = unix.Mount(Name, path, "fuse."+Name, unix.MS_NOSUID|unix.MS_NODEV, options); err != nil {
		_ = unix.Close(device)
	}
	return device, err
}

// Unmount detaches what is mounted at path. A lazy one hides it at once, and ends it when its last user is gone.
func Unmount(path string, lazy bool) error {
	flags, option := unix.UMOUNT_NOFOLLOW, "-u"
	if lazy {
		flags, option = flags|unix.MNT_DETACH, "-uz"
	}
	if err := unix.Unmount(path, flags); !errors.Is(err, unix.EPERM) {
		return err
	}
	if err := fusermount(option, "--", path).Run(); err != nil {
		return fmt.Errorf("fusermount3 %s: %w", option, err)
	}
	return nil
}

// Remove unmounts path lazily, if that connection is still mounted there.
func Remove(path, connection string) error {
	if !IsAt(path, connection) {
		return nil
	}
	if err := Unmount(path, true); err != nil && IsAt(path, connection) { // or another process was quicker
		return err
	}
	return nil
}

// fusermount is the set-uid program that mounts for ordinary users.
func fusermount(args ...string) *exec.Cmd {
	for _, name := range []string{"fusermount3", "/bin/fusermount3", "fusermount", "/bin/fusermount"} {
		if path, err := exec.LookPath(name); err == nil {
			return exec.Command(path, args...)
		}
	}
	return exec.Command("fusermount3", args...)
}

// Connected is false once the connection of a device has been aborted or its mount has ended.
func Connected(device int) bool {
	fds := []unix.PollFd{{Fd: int32(device)}}
	_, _ = unix.Poll(fds, 0)
	return fds[0].Revents&unix.POLLERR == 0
}
