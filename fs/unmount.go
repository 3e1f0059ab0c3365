package fs

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const connections = "/sys/fs/fuse/connections"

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
