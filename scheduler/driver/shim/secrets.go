package shim

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// secrets fills SecretsPath. Unlike a tmpfs, a ramfs is never written to swap.
func (b *builder) secrets(s *shim) {
	const dir, flags = root + SecretsPath, unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	var values map[string][]byte
	b.do("read", "its secrets", func() error { return takeMemoryFile(secretsFD, &values) })
	readers := os.FileMode(0o700)
	otherUser := slices.ContainsFunc(s.Further, func(p Program) bool { return p.UID != s.UID })
	if s.HasRange() || otherUser { // all users of the image, or of the programs
		readers = 0o777
	}
	b.mount("secrets", dir, "ramfs", flags, fmt.Sprintf("mode=%o", 0o555&readers))
	b.do("chown", dir, func() error { return s.give(dir) })
	for name, value := range values {
		path := dir + "/" + name
		b.do("write", path, func() error { return errors.Join(os.WriteFile(path, value, 0o444&readers), s.give(path)) })
	}
	b.mount("", dir, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|flags, "")
}
