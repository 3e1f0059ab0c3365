package compose

import (
	"fmt"
	"os"
	"path"
	"slices"
)

const (
	// replacedDir has the last version of each file that `up` has replaced among a service's data. Nothing tells an
	// edit from a single old file that was never copied.
	replacedDir = "replaced"
	// maxEarlier is how many earlier versions of a file are recognised.
	maxEarlier = 16
)

func shortDigest(f file) string { return fmt.Sprintf("%.16s", f.Content) }

// noteCopied records a file as the last that was copied. Where services write, it remembers the version before it.
func (s *Store) noteCopied(name string, f file) {
	if last := s.Files[name]; last.hasContent() && !last.sameContent(f) && withinAny(name, s.Written...) {
		all := appendNew(s.Earlier[name], shortDigest(last))
		s.Earlier[name] = all[max(0, len(all)-maxEarlier):]
	}
	s.Files[name] = f
}

// keepReplaced gives a file a second name in replacedDir.
func keepReplaced(root *os.Root, name string) error {
	kept := path.Join(replacedDir, name)
	for dir := path.Dir(kept); dir != replacedDir; dir = path.Dir(dir) {
		if info, err := root.Lstat(dir); err == nil && !info.IsDir() { // a file has become a directory since
			_ = root.Remove(dir) // or MkdirAll fails
		}
	}
	if err := root.MkdirAll(path.Dir(kept), 0o700); err != nil {
		return err
	}
	if err := root.RemoveAll(kept); err != nil {
		return err
	}
	return root.Link(name, kept)
}

func (c *Changes) warnOfReplaced() {
	if i := slices.IndexFunc(c.files, func(f fileChange) bool { return f.keepsOld }); i >= 0 {
		c.Warnings = append(c.Warnings, fmt.Sprintf("files such as %s are copied among those that services have "+
			"changed; the versions that they replace are kept in %s/%s", c.files[i].source, c.store.dir, replacedDir))
	}
}
