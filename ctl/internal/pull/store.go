package pull

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
	"missingos/srv/dc/retry"
)

// A Store is the path of a directory that exists.
type Store string

const (
	storeLock  = "store.lock"
	indexLock  = "index.lock"
	partialDir = "partial" // blobs that are being downloaded

	pulledKey   = "dc.pulled"   // annotates an entry with the time of its last pull
	replacedKey = "dc.replaced" // and with the time at which its tag went to another image
)

func (s Store) path(names ...string) string { return filepath.Join(string(s), filepath.Join(names...)) }

// blob needs a valid digest.
func (s Store) blob(d digest.Digest) string {
	return s.path(oci.ImageBlobsDir, d.Algorithm().String(), d.Encoded())
}

func (s Store) has(d oci.Descriptor) bool {
	info, err := os.Stat(s.blob(d.Digest))
	return err == nil && info.Size() == d.Size
}

// lock creates a file and locks it until it is closed. It polls, because a blocked flock would not end with ctx.
func (s Store) lock(ctx context.Context, name string, how int) (*os.File, error) {
	f, err := os.OpenFile(s.path(name), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, dc.MaxPullTime)
	defer cancel()
	for backoff := (retry.Backoff{First: 10 * time.Millisecond, Max: 250 * time.Millisecond}); ; {
		err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
		if err == nil {
			return f, nil
		}
		if err == unix.EWOULDBLOCK || err == unix.EINTR {
			if backoff.Wait(ctx) {
				continue
			}
			err = ctx.Err()
		}
		f.Close()
		return nil, &fs.PathError{Op: "lock", Path: f.Name(), Err: err}
	}
}

func (s Store) readIndex() (*oci.Index, error) {
	index := &oci.Index{Versioned: specs.Versioned{SchemaVersion: 2}, Manifests: []oci.Descriptor{}}
	text, err := os.ReadFile(s.path(oci.ImageIndexFile))
	if errors.Is(err, fs.ErrNotExist) {
		return index, nil
	}
	if err == nil {
		err = json.Unmarshal(text, index)
	}
	if err != nil {
		return nil, fmt.Errorf("read the list of images in %s: %w", s, err)
	}
	return index, nil
}

// editIndex replaces the entries of the index atomically.
func (s Store) editIndex(ctx context.Context, edit func([]oci.Descriptor) []oci.Descriptor) error {
	held, err := s.lock(ctx, indexLock, unix.LOCK_EX)
	if err != nil {
		return err
	}
	defer held.Close()
	index, err := s.readIndex()
	if err != nil {
		return err
	}
	before := len(index.Manifests)
	index.Manifests = edit(index.Manifests)
	text, err := json.Marshal(index)
	if err != nil {
		return err
	}
	if len(text) > dc.MaxImageIndexBytes && len(index.Manifests) > before {
		return errors.New("the list of your images is too long (MaxImageIndexBytes); run dcctl image prune")
	}
	if _, err := os.Stat(s.path(oci.ImageLayoutFile)); err != nil {
		if err := s.replace(oci.ImageLayoutFile, []byte(`{"imageLayoutVersion":"1.0.0"}`)); err != nil {
			return err
		}
	}
	return s.replace(oci.ImageIndexFile, text)
}

// replace needs the lock of the index.
func (s Store) replace(name string, text []byte) error {
	f, err := os.OpenFile(s.path(name+".new"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Write(text); err != nil {
		return err
	}
	return publish(f, s.path(name))
}

// publish gives a complete file its name, durably.
func publish(f *os.File, name string) error {
	if err := f.Sync(); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), name); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

// record gives an image its entry. The image that had the tag stays under its digest, since jobs may use it.
func (s Store) record(ctx context.Context, ref imagestore.Ref, root oci.Descriptor) error {
	now := time.Now().UTC().Format(time.RFC3339)
	if ref.Digest != "" {
		ref.Tag = ""
	}
	root.Annotations = map[string]string{oci.AnnotationRefName: ref.String(), pulledKey: now}
	return s.editIndex(ctx, func(entries []oci.Descriptor) []oci.Descriptor {
		entries = slices.DeleteFunc(entries, func(e oci.Descriptor) bool {
			is := imagestore.Of(e)
			same := is.Name == ref.Name && is.Digest == root.Digest
			return same && (is.Tag == ref.Tag || e.Annotations[replacedKey] != "")
		})
		for _, e := range entries {
			if is := imagestore.Of(e); ref.Tag != "" && is.Name == ref.Name && is.Tag == ref.Tag {
				is.Tag = ""
				e.Annotations[oci.AnnotationRefName], e.Annotations[replacedKey] = is.String(), now
			}
		}
		return append(entries, root)
	})
}
