package compose

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// A service whose image is a path runs a clone of it, which is named after its content
// (docs/design/compose.md#images-in-files).

const (
	imagesDir = "images"
	// imageVariable has the digest of such an image, and its name in the Compose file. srv/job/chown.go reads it too.
	imageVariable = "DC_COMPOSE_IMAGE"
)

// An imageFile is what was last seen at the path of an image.
type imageFile struct {
	Stamp  string `json:"stamp"` // of the inode numbers and times; while it stays, the content is not read again
	Digest string `json:"digest"`
}

func (s *Store) imageCopies() string {
	return path.Join(projectDir(s.uid, filepath.Base(s.dir)), imagesDir)
}

// pinImage returns the name of a clone of an image, or its own if there can be none. It sets imageVariable in env.
func (s *Store) pinImage(name string, env map[string]string) (pinned string, warnings []string) {
	found := func(file string) bool { return exists(s.Local(s.withoutLinks(file))) }
	file, _ := jobspec.SplitImage(name, found)
	if !found(file) { // which the cluster refuses
		return name, nil
	}
	tag := name[len(file):] // with its separator
	file = s.withoutLinks(file)
	stamp, err := digestTree(s.Local(file), stampOf)
	last := s.Images[name]
	now := imageFile{stamp, last.Digest}
	if err == nil && (now != last || !exists(s.Local(s.imageCopies()+"/"+last.Digest))) {
		now.Digest, err = s.cloneImage(name, file, tag)
	}
	if pinned = s.imageCopies() + "/" + now.Digest + tag; err != nil {
		pinned, warnings = name, []string{fmt.Sprintf("the image %s cannot be cloned, so a task that starts again "+
			"runs what is there then: %v", name, err)}
		if now.Digest = last.Digest; now != last {
			now.Digest, _ = s.digestImage(name, file, tag) // the tasks report an image that cannot be read
		}
	}
	s.Images[name], env[imageVariable] = now, now.Digest+" "+name
	return pinned, warnings
}

// withoutLinks follows links as a node does, for which the tree is at /dc wherever it is mounted here.
func (s *Store) withoutLinks(name string) string {
	const maxLinks = 40
	at, rest := "/", strings.Split(name, "/")
	for links := 0; len(rest) > 0; {
		next := path.Join(at, rest[0])
		target, err := os.Readlink(s.Local(next))
		if rest = rest[1:]; err != nil || !strings.HasPrefix(next, jobspec.DataPath) || links == maxLinks {
			at = next
			continue
		}
		if links, rest = links+1, append(strings.Split(target, "/"), rest...); path.IsAbs(target) {
			at = "/"
		}
	}
	return at
}

// cloneImage takes the digest from the clone, since the original may change at any time.
func (s *Store) cloneImage(name, file, tag string) (digest string, err error) {
	const temporary = "new"
	dir, clone := s.Local(s.imageCopies()), s.imageCopies()+"/"+temporary
	if err := errors.Join(os.MkdirAll(dir, 0o700), removeClone(dir, temporary), s.checkClonable(file, tag)); err != nil {
		return "", err
	}
	if err := os.WriteFile(dir+"/.dc/ctl", []byte("clone "+url.PathEscape(file)+" "+temporary+"\n"), 0); err != nil {
		return "", err
	}
	defer removeClone(dir, temporary)
	if digest, err = s.digestImage(name, clone, tag); err != nil {
		return "", err
	}
	// Of two clones with one digest, the smaller may be that of an upload which lacked layers.
	flags := uint(unix.RENAME_NOREPLACE)
	if exists(dir + "/" + digest) {
		if treeBytes(s.Local(clone)) < treeBytes(dir+"/"+digest) {
			return digest, nil
		}
		flags = unix.RENAME_EXCHANGE
	}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Renameat2(unix.AT_FDCWD, s.Local(clone), unix.AT_FDCWD, dir+"/"+digest, flags)
	}
	return digest, err
}

func treeBytes(top string) (sum int64) {
	_ = filepath.Walk(top, func(_ string, info fs.FileInfo, err error) error { // what cannot be read does not count
		if err == nil && info.Mode().IsRegular() {
			sum += info.Size()
		}
		return nil
	})
	return sum
}

// checkClonable refuses a directory whose clone would be another image.
func (s *Store) checkClonable(file, tag string) error {
	if info, err := os.Stat(s.Local(file)); err != nil || !info.IsDir() {
		return err
	}
	img, err := s.describeImage(file + tag)
	isRoot, own := err == nil && img.Identity == "", fmt.Sprintf("%d:%d", s.uid, os.Getegid())
	_, err = digestTree(s.Local(file), func(name string, info fs.FileInfo) (string, error) {
		switch {
		case isRoot && s.uid != 0 && ownerOf(info) != own:
			return "", fmt.Errorf("%s would lose its owner; use a tar of the directory", name)
		case !isRoot && info.Mode()&fs.ModeSymlink != 0:
			return "", fmt.Errorf("%s is a symbolic link", name)
		}
		return "", nil
	})
	return err
}

// digestImage identifies the image at file, which the Compose file calls name.
func (s *Store) digestImage(name, file, tag string) (_ string, err error) {
	defer delete(s.images, file+tag) // the next clone has the same path
	var identity string
	if img, unknown := s.describeImage(file + tag); unknown == nil && img.Identity != "" {
		identity = img.Identity
	} else {
		identity, err = digestTree(s.Local(file), contentOf(s.Local(file)))
	}
	return fmt.Sprintf("%.12x", sha256.Sum256([]byte(name+"\x00"+identity))), err
}

func digestTree(top string, describe func(name string, info fs.FileInfo) (string, error)) (string, error) {
	sum := sha256.New()
	err := filepath.Walk(top, func(name string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		text, err := describe(name, info)
		_, _ = io.WriteString(sum, name[len(top):]+"\x00"+text+"\x00")
		return err
	})
	return fmt.Sprintf("%x", sum.Sum(nil)), err
}

func stampOf(_ string, info fs.FileInfo) (string, error) {
	st := info.Sys().(*syscall.Stat_t)
	return fmt.Sprint(st.Ino, st.Size, st.Mtim, st.Ctim), nil
}

// contentOf leaves out the mode and the owner of top, which an upload chooses.
func contentOf(top string) func(string, fs.FileInfo) (string, error) {
	return func(name string, info fs.FileInfo) (string, error) {
		f, err := describe(name, info)
		if name == top {
			return f.Content, err
		}
		return fmt.Sprintln(info.Mode(), ownerOf(info), f.Content), err
	}
}

// removeClone first makes its directories writable, which those of an image need not be.
func removeClone(dir, name string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.Lstat(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	_ = fs.WalkDir(root.FS(), name, func(name string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			_ = root.Chmod(name, 0o700) // RemoveAll reports what matters
		}
		return nil
	})
	return root.RemoveAll(name)
}

// RenewImage gives a job's spec what is now at the paths of its images. It keeps the clone of one that is gone.
func (s *Store) RenewImage(spec *jobspec.Spec) (changed bool, warnings []string) {
	for _, part := range spec.Parts() {
		was, env := part.Env[imageVariable], map[string]string{}
		_, name, found := strings.Cut(was, " ")
		if !found {
			continue
		}
		pinned, said := s.pinImage(name, env)
		warnings = append(warnings, said...)
		if now := env[imageVariable]; now != "" && now != was {
			part.Image, part.Env[imageVariable], changed = pinned, now, true
		}
	}
	return changed, warnings
}

// PruneImages removes the clones that are not among the images which used returns. It calls that only if there are any.
func (s *Store) PruneImages(used func() ([]string, error)) error {
	dir := s.Local(s.imageCopies())
	entries, _ := os.ReadDir(dir) // most projects have none
	if len(entries) == 0 {
		return nil
	}
	images, err := used()
	for _, e := range entries {
		names := func(image string) bool { return strings.HasPrefix(image, s.imageCopies()+"/"+e.Name()) }
		if err != nil || slices.ContainsFunc(images, names) {
			continue
		}
		// A part of a clone must not stay under its digest.
		if err = removeClone(dir, "old"); err == nil && e.Name() != "old" {
			err = errors.Join(os.Rename(dir+"/"+e.Name(), dir+"/old"), removeClone(dir, "old"))
		}
	}
	return err
}
