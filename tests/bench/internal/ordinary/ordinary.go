// Package ordinary lets a benchmark that root has started use files as an ordinary user. The kernel spares root some
// requests, such as those for access control lists, so root's figures would be too good.
package ordinary

import (
	"errors"
	"os"
	"syscall"
)

// ID is the user's uid and gid.
const ID = 1001

// Run calls fn while the whole process, and each program that it starts, is the user. So nothing else in the process
// may need root meanwhile. A process that is not root stays who it is.
func Run(fn func() error) (err error) {
	if os.Geteuid() != 0 {
		return fn()
	}
	gid := os.Getgid()
	groups, err := syscall.Getgroups()
	if err != nil {
		return err
	}
	defer func() { // the saved uid is still root's
		err = errors.Join(err, syscall.Setresuid(0, 0, 0), syscall.Setresgid(gid, gid, gid), syscall.Setgroups(groups))
	}()
	err = errors.Join(syscall.Setgroups(nil), syscall.Setresgid(ID, ID, ID), syscall.Setresuid(ID, ID, 0))
	if err != nil {
		return err
	}
	return fn()
}

// Mkdir makes a directory that belongs to the user, or gives the user the one that exists.
func Mkdir(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil || os.Geteuid() != 0 {
		return err
	}
	return os.Chown(dir, ID, ID)
}
