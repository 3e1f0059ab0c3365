package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// imageOwnerXattr sets the user and group that a file of /dc/data has in its owner's images.
const imageOwnerXattr = "system.dc.image-owner"

func ownerOf(info fs.FileInfo) string {
	st := info.Sys().(*syscall.Stat_t)
	return fmt.Sprintf("%d:%d", st.Uid, st.Gid)
}

// imageOwner returns the UID:GID to record for a file. A part that is empty stands for the user whom a task starts
// as. That holds for the ids of root and of the caller, so that a service can use the files of a checkout whatever its
// user. The caller's are kept for a service that starts as root and may then become that user.
func (c *Changes) imageOwner(f fileChange, binds []bind) string {
	uid, gid, _ := strings.Cut(f.Owner, ":")
	if uid != "0" && uid != fmt.Sprint(c.store.uid) {
		return uid + ":" + gid
	}
	if uid != "0" && !slices.ContainsFunc(binds, func(b bind) bool {
		return jobspec.Within(f.path, b.Path) && !b.service.startsAsRoot()
	}) && withinAny(f.path, c.store.Written...) {
		return f.Owner
	}
	if gid == "0" || gid == fmt.Sprint(os.Getegid()) {
		gid = ""
	}
	return ":" + gid
}

// startsAsRoot tells whether the service is known to start with the right to use all files.
func (s *Service) startsAsRoot() bool {
	user, _, _ := strings.Cut(cmp.Or(s.spec.User, s.imageUser), ":")
	return s.spec.Docker && (user == "0" || user == "root") && !slices.Contains(s.spec.CapDrop, "DAC_OVERRIDE")
}

// setImageOwner does not follow a symbolic link.
func setImageOwner(root *os.Root, name, owner string) error {
	dir, err := root.Open(path.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	at := fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), path.Base(name))
	return os.NewSyscallError("set its owner", unix.Lsetxattr(at, imageOwnerXattr, []byte(owner), 0))
}

// setOwner gives a copy its owner, if it is new or that has changed on this machine.
func (c fileChange) setOwner(root *os.Root, copied file) error {
	changed := copied.Owner != "" && copied.Owner != c.Owner
	written := !c.replaces.sameContent(c.file) || !copied.sameContent(c.file) // the latter after a killed command
	if !changed && (!written || c.imageOwner == ":") {
		return nil
	}
	err := setImageOwner(root, c.path, c.imageOwner)
	if c.before014 && errors.Is(err, errors.ErrUnsupported) { // warnOfOwners has said so
		return nil
	}
	return err
}

// warnOfOwners is for a cluster whose nodes may not know imageOwnerXattr.
func (c *Changes) warnOfOwners() {
	binds := c.app.binds()
	if i := slices.IndexFunc(c.files, func(f fileChange) bool { return c.imageOwner(f, binds) != ":" }); i >= 0 {
		c.Warnings = append(c.Warnings, fmt.Sprintf("copies such as that of %s may lose their owners %s",
			c.files[i].source, untilFinalized))
	}
}
