package image

import (
	"bytes"
	"fmt"
	"io"
	"os"

	securejoin "github.com/cyphar/filepath-securejoin"
	"github.com/moby/sys/user"

	"missingos/srv/dc"
)

const maxAccountBytes = 4 * dc.MiB // that are read of the image's passwd and group

// A User is an account of an image.
type User struct {
	UID, GID   uint32
	Groups     []uint32
	Name, Home string // "" if the image's /etc/passwd does not have it
}

// User looks Config.User up in the image's own /etc/passwd and /etc/group. It is a name or a uid, optionally followed
// by a colon and a group or gid.
func (img *Image) User() (*User, error) {
	u, err := img.LookUp(img.Config.User)
	if err != nil {
		return nil, fmt.Errorf("its User %.80q: %w", img.Config.User, err)
	}
	return u, nil
}

// LookUp is [Image.User] for any user of that form.
func (img *Image) LookUp(name string) (*User, error) {
	passwd, groups := img.read("/etc/passwd"), img.read("/etc/group")
	found, err := user.GetExecUser(name, nil, bytes.NewReader(passwd), bytes.NewReader(groups))
	if err != nil {
		return nil, err
	}
	u := &User{UID: uint32(found.Uid), GID: uint32(found.Gid), Home: found.Home}
	for _, gid := range found.Sgids {
		u.Groups = append(u.Groups, uint32(gid))
	}
	entries, _ := user.ParsePasswdFilter(bytes.NewReader(passwd), func(e user.User) bool { return e.Uid == found.Uid })
	if len(entries) > 0 {
		u.Name = entries[0].Name
	}
	return u, nil
}

// LookUpGroups finds groups by their names or gids.
func (img *Image) LookUpGroups(names []string) (gids []uint32, _ error) {
	found, err := user.GetAdditionalGroups(names, bytes.NewReader(img.read("/etc/group")))
	for _, gid := range found {
		gids = append(gids, uint32(gid))
	}
	return gids, err
}

// checkAccounts refuses files on which a runtime would block for ever.
func (img *Image) checkAccounts() error {
	for _, name := range []string{"/etc/passwd", "/etc/group"} {
		at, _ := securejoin.SecureJoin(img.Root, name)
		if info, err := os.Stat(at); err == nil && info.Mode().Type() == os.ModeNamedPipe {
			return fmt.Errorf("its %s is a named pipe", name)
		}
	}
	return nil
}

// read gives a file of the image, following links inside the image only; nothing if there is no such file.
func (img *Image) read(name string) []byte {
	name, err := securejoin.SecureJoin(img.Root, name)
	if err != nil {
		return nil
	}
	f, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, maxAccountBytes))
	return text
}
