// Package image unpacks images onto a node's disk, once for all its tasks: an OCI layout, what docker save writes, a
// root directory, or a tar of one of them, plain, gzip or zstd.
//
// Images are not trusted. Nothing is written outside their directory, devices are left out, and no program gets
// privileges on the host. It does not pull from registries.
package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/unpacked"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// An Image is unpacked.
type Image struct {
	Root   string `json:"-"` // never written to
	Config oci.ImageConfig
	Note   string // for the task's status, if the image that was chosen may not be the one meant

	Health *jobspec.Check `json:",omitempty"` // its Healthcheck

	// Identity changes with this image, and not with others in its archive. Only [Describe] sets it, and not for a root
	// directory or a tar of one.
	Identity string `json:"-"`
}

// A Store keeps images. It is safe for concurrent use.
type Store struct{ cache *unpacked.Cache }

const (
	rootDir    = "root"
	configFile = unpacked.WholeFile
	format     = 4 // of what is unpacked; images of another are unpacked again
	keepUnused = 24 * time.Hour
)

var errNoTags = errors.New("only an OCI layout has tags, and this is a root directory or a tar of one")

// NewStore makes one in dir.
func NewStore(dir string) *Store { return &Store{unpacked.New(dir)} }

// Cache is for package driver, which tells it what tasks use and how much space the node needs.
func (s *Store) Cache() *unpacked.Cache { return s.cache }

// Get gives the image at name, which may end in :TAG or @DIGEST, as it is now.
// Users share none: what one could read proves nothing of another.
func (s *Store) Get(ctx context.Context, from fs.FS, name string, uid uint32) (*Image, error) {
	return s.GetMapped(ctx, from, name, uid, 0)
}

// GetMapped is Get for a user namespace in which uid and gid 0 are the host's rootID, which then owns root's files.
func (s *Store) GetMapped(ctx context.Context, from fs.FS, name string, uid, rootID uint32) (*Image, error) {
	return s.GetHeld(ctx, nil, from, name, uid, rootID)
}

// GetHeld is GetMapped for package driver. The image stays until the holder is dropped.
func (s *Store) GetHeld(
	ctx context.Context, holder *unpacked.Holder, from fs.FS, name string, uid, rootID uint32,
) (*Image, error) {
	name, reference := jobspec.SplitImage(name, func(name string) bool {
		_, err := fs.Stat(from, name)
		return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, dc.NotFound)
	})
	key, err := fingerprint(from, name, reference, uid)
	if err != nil {
		return nil, err
	}
	if rootID != 0 {
		key = fmt.Sprint(key, "-", rootID)
	}
	img := &Image{}
	err = s.cache.Use(ctx, key, holder, func(dir string, held bool) (bool, error) {
		img.Root = filepath.Join(dir, rootDir)
		if err := readJSON(os.DirFS(dir), configFile, img); err == nil {
			return false, os.Chtimes(dir, time.Time{}, time.Now())
		} else if held && !errors.Is(err, fs.ErrNotExist) {
			return false, fmt.Errorf("a task is using the node's copy, which cannot be read: %w", err)
		}
		if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
			return false, err
		}
		mayWrite := func(bytes int64) error { return cmp.Or(ctx.Err(), s.cache.MakeRoom(bytes)) }
		err := img.unpack(mayWrite, from, name, reference, rootID)
		if err == nil && rootID != 0 {
			err = replaceRoot(img.Root, int(rootID))
		}
		if err = cmp.Or(err, img.checkAccounts()); err == nil {
			err = img.commit(dir)
		}
		if err != nil {
			return false, errors.Join(err, os.RemoveAll(dir))
		}
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	return img, nil
}

// replaceRoot gives the host's ids to the directories that no layer lists: see hostID.
func replaceRoot(tree string, rootID int) error {
	return filepath.WalkDir(tree, func(name string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err = cmp.Or(err, unix.Lstat(name, &st)); err != nil {
			return err
		}
		uid, gid := hostID(st.Uid, uint32(rootID)), hostID(st.Gid, uint32(rootID))
		if uid == int(st.Uid) && gid == int(st.Gid) { // chown would clear its set-id bits
			return nil
		}
		return os.Lchown(name, uid, gid)
	})
}

// fingerprint changes when the image does. Of a layout the index says all.
func fingerprint(from fs.FS, name, reference string, uid uint32) (string, error) {
	if isPinned(name, reference) {
		return pinnedFingerprint(from, name, reference, uid)
	}
	if isLayout(from, name) {
		name = path.Join(name, oci.ImageIndexFile)
	}
	sum := sha256.New()
	fmt.Fprintln(sum, format, reference)
	err := fs.WalkDir(from, name, func(name string, e fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = e.Info()
		}
		if err == nil {
			a, _ := info.Sys().(file.Attr)
			fmt.Fprintln(sum, uid, name, info.Size(), info.ModTime().UnixNano(), a.Ino, a.Version, a.Ctime)
		}
		return err
	})
	return fmt.Sprintf("%x", sum.Sum(nil)[:16]), err
}

func (img *Image) unpack(mayWrite func(bytes int64) error, from fs.FS, name, reference string, rootID uint32) error {
	info, err := fs.Stat(from, name)
	if err != nil {
		return err
	}
	u := &unpacker{root: img.Root, left: dc.MaxImageBytes, written: map[[sha256.Size]byte]bool{}, mayWrite: mayWrite}
	u.rootID = rootID
	switch err := errors.Join(os.Mkdir(u.root, 0o755), os.Chmod(u.root, 0o755)); {
	case err != nil:
		return err
	case isLayout(from, name):
		return u.layout(from, name, reference, img)
	case info.IsDir() && len(savedImages(from, name)) > 0:
		return u.saved(from, name, reference, img)
	case info.IsDir() && reference != "":
		return errNoTags
	case info.IsDir():
		return u.tree(from, name)
	}
	if err := u.archive(from, name, nil); err != nil {
		return err
	}
	inner, err := os.OpenRoot(u.root)
	if err != nil {
		return err
	}
	defer inner.Close()
	files := withoutPipes{inner.FS()}
	if layout := isLayout(files, ".") || len(savedImages(files, ".")) > 0; !layout && reference != "" {
		return errNoTags
	} else if !layout {
		return nil
	}
	if err := os.Rename(u.root, u.root+".layout"); err != nil {
		return err
	}
	return errors.Join(img.unpack(mayWrite, files, ".", reference, rootID), os.RemoveAll(u.root+".layout"))
}

// commit marks the image as whole, also after a power cut.
func (img *Image) commit(dir string) error {
	f, err := os.Create(filepath.Join(dir, configFile))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return err
	}
	return json.NewEncoder(f).Encode(img)
}

// Prune removes images that have not been asked for or held in a day, but for those whose roots are used.
func (s *Store) Prune(now time.Time, used map[string]bool) (err error) {
	return s.cache.Prune(now.Add(-keepUnused), func(dir string) bool { return used[filepath.Join(dir, rootDir)] })
}
