// Package mounted tells a command whether /dc is mounted, and why a call on it has failed. It only looks at files.
// Waiting for a daemon and asking it are left to package ctl, so that dc-slurm needs no gRPC.
package mounted

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// DefaultDir is a node's directory if the user names none.
	DefaultDir = "/var/lib/dc"
	// StartingFile is in a node's directory.
	StartingFile = "starting"
)

// Ready returns the mount point if it is known and in service. dir and mount are what the user has named, or "".
func Ready(dir, mount string) (string, bool) {
	switch {
	case mount != "":
		return filepath.Clean(mount), Absent(mount) == nil && !Starting(cmp.Or(dir, DefaultDir))
	case dir != "":
		return "", false
	}
	_, err := os.Stat("/dc/.dc")
	return "/dc", err == nil && !Starting(DefaultDir)
}

// Absent says why mount looks like a mount point without its daemon, or nil.
func Absent(mount string) error {
	_, err := os.Stat(filepath.Join(mount, ".dc"))
	if errors.Is(err, syscall.ENOTCONN) {
		return err
	}
	if errors.Is(err, os.ErrNotExist) {
		if entries, _ := os.ReadDir(mount); len(entries) == 0 {
			return err
		}
	}
	return nil
}

// Starting tells whether a daemon is starting on dir. It then holds a write lock on a file there (srv/node).
func Starting(dir string) bool { return isStartLocked(dir, 0) }

// StartingTrees is the first part of [Starting], which does not depend on other nodes.
func StartingTrees(dir string) bool { return isStartLocked(dir, 1) }

func isStartLocked(dir string, fromByte int64) bool {
	f, err := os.OpenFile(filepath.Join(dir, StartingFile), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_RDLCK, Start: fromByte} // ignores read locks, which any user can take
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}
