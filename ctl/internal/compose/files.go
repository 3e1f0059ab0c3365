package compose

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"missingos/scheduler/jobspec"
)

// maxConflicts is how many conflicts an error names.
const maxConflicts = 10

// A file describes a file, a directory or a symbolic link. The zero value is one that does not exist.
type file struct {
	Mode    fs.FileMode `json:"mode"`
	Content string      `json:"content"` // a digest, the target of a link, or "/" for a directory

	// Release 0.13 did not record these.
	Owner      string `json:"owner,omitempty"`       // UID:GID
	ModifiedNs int64  `json:"modified_ns,omitempty"` // of a regular file
}

// describe reads the file at a path, whose type is in info.
func describe(path string, info fs.FileInfo) (f file, err error) {
	switch f.Mode = info.Mode() & (fs.ModeType | fs.ModePerm); f.Mode.Type() {
	case fs.ModeDir:
		f.Content = "/"
		f.Mode |= info.Mode() & (fs.ModeSetgid | fs.ModeSticky)
	case fs.ModeSymlink:
		f.Content, err = os.Readlink(path)
	case 0:
		var in *os.File
		if in, err = os.Open(path); err == nil {
			defer in.Close()
			f.Content, err = digestOf(in)
		}
	}
	return f, err
}

func digestOf(r io.Reader) (string, error) {
	h := sha256.New()
	_, err := io.Copy(h, r)
	return fmt.Sprintf("%x", h.Sum(nil)), err
}

// sameContent leaves out the permissions, which entry points change.
func (f file) sameContent(other file) bool {
	return f.Mode.Type() == other.Mode.Type() && f.Content == other.Content
}

// A fileChange makes a path of the store equal to a file of this machine, or removes it if that is the zero file.
type fileChange struct {
	file
	path, source string
	inline       string // the content, if there is no source
	replaces     file   // the store's, when the change was planned
	noteOnly     bool   // the store's stays as it is
	imageOwner   string // see [Changes.imageOwner]
	before014    bool
	keepsOld     bool   // see replacedDir
	top          string // the mounted directory that has source, or source itself
}

// A fileScan collects the files of this machine that an app mounts.
type fileScan struct {
	store *Store
	local map[string]fileChange // by path in the store
	roots []upload              // whose source exists

	trusted bool            // see App.TrustFiles
	written map[string]bool // results of hasWrites
	seeded  map[string]bool // the paths at or below which a file was copied
	altered []string        // the mounts in which services have changed or removed such a file
	// rewritten names, by such a mount, one of those files that was written again on this machine without a change.
	rewritten map[string]string
}

func newFileScan(s *Store, trusted bool) *fileScan {
	return &fileScan{store: s, local: map[string]fileChange{}, trusted: trusted, written: map[string]bool{}}
}

// add reads an upload, and writes a description of its files to inputs. A missing source leaves the store's copy as it
// is: it may be a database that a fresh checkout lacks. Without a copy, the task's node makes an empty directory.
func (s *fileScan) add(u upload, inputs io.Writer) error {
	note := func(c fileChange) {
		s.local[c.path] = c
		fmt.Fprintf(inputs, "%q %v %q\n", c.path, c.Mode, c.Content)
	}
	if err := s.checkComplete(u); err != nil {
		return err
	}
	if u.source == "" {
		digest, err := digestOf(strings.NewReader(u.content))
		note(fileChange{file: file{Mode: 0o644, Content: digest}, path: u.Path, inline: u.content})
		return err
	}
	root, err := filepath.EvalSymlinks(u.source)
	if errors.Is(err, fs.ErrNotExist) && (!u.required || exists(filepath.Join(s.store.dir, u.Path))) {
		return nil
	} else if err != nil {
		return err
	}
	if !hasEntries(root) && hasEntries(filepath.Join(s.store.dir, u.Path)) &&
		s.store.originOf(u.Path) != onThisMachine(root) { // another checkout has only the directory
		return nil
	}
	s.roots = append(s.roots, u)
	return filepath.Walk(root, func(source string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		f, err := describe(source, info)
		f.Owner = ownerOf(info)
		if f.Mode.IsRegular() {
			f.ModifiedNs = info.ModTime().UnixNano()
		}
		if f.Content != "" { // sockets and devices are left out
			name := path.Join(u.Path, strings.TrimPrefix(source, root))
			note(fileChange{file: f, path: name, source: source, top: root})
		}
		return err
	})
}

// changes compares three versions of each file: this machine's, the one that was last copied, and the store's. What
// has changed only in the store stays, and what has changed in both places is a conflict.
func (s *fileScan) changes() (changes []fileChange, conflicts []string) {
	for _, u := range s.roots { // a copy that was removed as a whole is made again, unless a service has removed it
		inData := slices.ContainsFunc(s.store.Written, func(dir string) bool {
			return dir != u.Path && jobspec.Within(u.Path, dir) && exists(filepath.Join(s.store.dir, dir))
		})
		if !exists(filepath.Join(s.store.dir, u.Path)) && !inData {
			maps.DeleteFunc(s.store.Files, func(name string, _ file) bool { return jobspec.Within(name, u.Path) })
		}
	}
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(s.store.Files))) {
		if !s.isObsolete(name) {
			continue
		}
		if stored, err := s.store.describe(name); err == nil && stored.sameContent(s.store.Files[name]) {
			changes = append(changes, fileChange{path: name, replaces: stored})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.local)) {
		c := s.local[name]
		if c.file == s.store.Files[name] {
			continue
		}
		if err := s.plan(&c); err == nil {
			changes = append(changes, c)
		} else if len(conflicts) < maxConflicts {
			conflicts = append(conflicts, err.Error())
		}
	}
	return changes, conflicts
}

// plan decides what to do about a file that differs from the one that was last copied.
func (s *fileScan) plan(c *fileChange) (err error) {
	copied, at := s.store.Files[c.path], filepath.Join(s.store.dir, c.path)
	edited := !c.sameContent(copied)
	if !edited && c.Mode == copied.Mode && (c.Owner == copied.Owner || copied.Owner == "") {
		c.noteOnly = true
		return nil
	}
	c.replaces, err = s.store.describe(c.path)
	switch stored := c.replaces; {
	case err != nil:
		return fmt.Errorf("%s has changed, and its copy cannot be read: %v", c.source, err)
	case stored.sameContent(c.file):
		c.noteOnly = s.keepsMode(*c, copied)
	case !edited:
		c.noteOnly = true
	case stored != file{} && !stored.sameContent(copied):
		return fmt.Errorf("%s has changed, and so has its copy %s; make them equal, or remove one", c.source, at)
	case s.whyStale(*c) != "":
		return fmt.Errorf("%s may be outdated: %s, and services have written beside %s. Move the directory away on "+
			"this machine, or add --trust-files to copy it", c.source, s.whyStale(*c), at)
	default:
		c.keepsOld = stored.hasContent() && withinAny(c.path, s.store.Written...) && s.isAltered(c.path)
	}
	return nil
}

// isObsolete tells whether a file that was copied has left a directory that services only read. Where a service
// writes, the file may have become its data.
func (s *fileScan) isObsolete(name string) bool {
	_, kept := s.local[name]
	kept = kept || slices.ContainsFunc(s.roots, func(u upload) bool {
		return u.writable && jobspec.Within(name, u.Path)
	})
	return !kept && slices.ContainsFunc(s.roots, func(u upload) bool { return jobspec.Within(name, u.Path) }) &&
		!slices.ContainsFunc(s.store.Written, func(dir string) bool { return jobspec.Within(name, dir) })
}

func (s *Store) describe(name string) (file, error) {
	name = filepath.Join(s.dir, name)
	info, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return file{}, nil
	} else if err != nil {
		return file{}, err
	}
	return describe(name, info)
}

// apply works through os.Root, because a task may have replaced a directory of a copy with a symbolic link.
func (c fileChange) apply(s *Store) error {
	if c.noteOnly {
		s.noteCopied(c.path, c.file)
		return nil
	}
	root, err := os.OpenRoot(s.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	// The images were pulled since the plan was made, and the services have run on.
	now, err := s.describe(c.path)
	switch {
	case err != nil:
		return err
	case now != file{} && !now.sameContent(c.replaces) && !now.sameContent(c.file):
		return fmt.Errorf("a service has just changed %s, so it was not replaced", filepath.Join(s.dir, c.path))
	case c.file == file{}:
		if err := root.Remove(c.path); err == nil || !s.Files[c.path].Mode.IsDir() { // others' files keep a directory
			delete(s.Files, c.path)
			return err
		}
		return nil
	case c.keepsOld && now.sameContent(c.replaces):
		if err := keepReplaced(root, c.path); err != nil {
			return fmt.Errorf("keep the file that %s replaces: %w", c.source, err)
		}
	}
	if err = c.write(root, now); err == nil {
		err = c.setOwner(root, s.Files[c.path])
	}
	if err != nil {
		return fmt.Errorf("copy %s: %w", c.source, err)
	}
	s.noteCopied(c.path, c.file)
	return nil
}

func (c fileChange) write(root *os.Root, old file) (err error) {
	mode := c.Mode &^ fs.ModeType
	if c.Mode.IsDir() {
		mode |= 0o700 // so that its files can be copied
	}
	switch {
	case old.sameContent(c.file) && c.Mode.Type() == fs.ModeSymlink:
		return nil
	case old.sameContent(c.file): // a service may have it open
		return root.Chmod(c.path, mode)
	case old == file{}:
		err = root.MkdirAll(path.Dir(c.path), 0o755)
	case !old.Mode.IsRegular() || !c.Mode.IsRegular():
		err = root.Remove(c.path)
	}
	switch {
	case err != nil:
		return err
	case c.Mode.IsDir():
		return errors.Join(root.Mkdir(c.path, mode.Perm()), root.Chmod(c.path, mode))
	case !c.Mode.IsRegular():
		return root.Symlink(c.Content, c.path)
	case c.source == "":
		return replaceFile(root, c.path, c.Mode, strings.NewReader(c.inline))
	}
	in, err := c.openSource()
	if err != nil {
		return err
	}
	defer in.Close()
	if err := replaceFile(root, c.path, c.Mode, in); err != nil {
		return err
	}
	return root.Chtimes(c.path, time.Time{}, time.Unix(0, c.ModifiedNs))
}

// openSource stays in the mounted directory, where another user may have put a symbolic link since the scan.
func (c fileChange) openSource() (*os.File, error) {
	if c.source == c.top {
		return os.OpenFile(c.source, os.O_RDONLY|syscall.O_NOFOLLOW, 0)
	}
	return os.OpenInRoot(c.top, "."+strings.TrimPrefix(c.source, c.top))
}
