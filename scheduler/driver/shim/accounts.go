package shim

import (
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"
)

// accountsPath is where a sandbox has the directory Brief.Accounts.
const accountsPath = "/run/dc/accounts"

// accountFiles lists the files of /etc that lead into accountsPath. A volume in the place of one goes before it.
func (b *Brief) accountFiles() []string {
	return slices.DeleteFunc([]string{etcPath + "/passwd", etcPath + "/group"}, func(file string) bool {
		return b.Accounts == "" || slices.ContainsFunc(b.Volumes, func(v Volume) bool { return within(file, v.Target) })
	})
}

// accounts makes /etc/passwd and /etc/group symbolic links, so that the daemon can replace the files of all sandboxes
// by a rename. Where /etc is the host's, the links are mounted on its files.
func (b *builder) accounts(s *shim) {
	if s.Accounts == "" {
		return
	}
	b.mkdir(0o755, root+accountsPath)
	b.bind(s.Accounts, root+accountsPath)
	for _, file := range s.accountFiles() {
		target, ours := ".."+accountsPath+"/"+path.Base(file), b.coverPath(s, file)
		if s.ownsEtc() {
			b.link(target, root+file)
			continue
		}
		b.link(target, ours)
		b.do("mount", file, func() error {
			link, err := os.OpenFile(ours, unix.O_PATH|unix.O_NOFOLLOW, 0)
			if err != nil {
				return err
			}
			s.covers = append(s.covers, cover{link, file})
			if err := mountFile(link, root+file); err != unix.ENOENT { // the host has no such file
				return err
			}
			return nil
		})
	}
}
