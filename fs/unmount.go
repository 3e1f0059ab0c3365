package fs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const connections = "/sys/fs/fuse/connections"

// unmount detaches what is mounted at path; lazily, it goes out of sight at once and away when its last user is gone.
func unmount(path string, lazy bool) error {
	flags := unix.UMOUNT_NOFOLLOW
	if lazy {
		flags |= unix.MNT_DETACH
	}
	err := unix.Unmount(path, flags)
	if err == nil || !errors.Is(err, unix.EPERM) {
		return err
	}
	return fusermount(path, lazy)
}

// fusermount unmounts for an ordinary user, which takes a set-uid helper.
func fusermount(path string, lazy bool) error {
	option := "-u"
	if lazy {
		option = "-uz"
	}
	var last error
	for _, bin := range []string{"/usr/bin/fusermount3", "/bin/fusermount3", "/usr/bin/fusermount", "/bin/fusermount"} {
		null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		p, err := os.StartProcess(bin, []string{filepath.Base(bin), option, path}, &os.ProcAttr{Files: []*os.File{null, null, null}})
		_ = null.Close()
		if err != nil {
			last = err
			continue
		}
		state, err := p.Wait()
		if err != nil {
			return err
		}
		if !state.Success() {
			return fmt.Errorf("%s %s: %s", filepath.Base(bin), option, state)
		}
		return nil
	}
	return last
}

// An aborter can cut one FUSE connection. It is made while that is mounted: afterwards its number may be another mount's.
type aborter struct {
	file *os.File // nil: there is no connection, or err
	err  error
}

func openAborter(dev string) aborter {
	if list, err := os.ReadDir(connections); err != nil || len(list) == 0 {
		// In a container the control file system may not be mounted.
		_ = unix.Mount("fusectl", connections, "fusectl", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
		if list, err = os.ReadDir(connections); err != nil || len(list) == 0 {
			return aborter{err: dc.Errorf(dc.Unsupported, "abort", connections,
				"the FUSE control file system is not available")}
		}
	}
	f, err := os.OpenFile(filepath.Join(connections, dev, "abort"), os.O_WRONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return aborter{}
	}
	return aborter{f, err}
}

// abort has all calls of the connection fail, waiting and to come, and its server end. A connection that is gone already is fine.
func (a aborter) abort() error {
	if a.file == nil {
		return a.err
	}
	_, err := a.file.WriteString("1")
	return err
}

func (a aborter) close() {
	if a.file != nil {
		_ = a.file.Close() // nothing is buffered
	}
}
