package pull

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

// A Use is a job that has pinned an image. Without a digest, the job is waiting for a pull of that repository.
type Use struct {
	Job   string
	Image imagestore.Ref
}

func (u Use) needs(image imagestore.Ref) bool {
	return u.Image.Name == image.Name && (u.Image.Digest == "" || u.Image.Digest == image.Digest)
}

// An Entry is a name of an image in a store.
type Entry struct {
	Ref      imagestore.Ref // with its digest
	Pulled   time.Time
	Replaced time.Time // when its tag went to a newer image, if it did
	Jobs     []string  // that use it
	Bytes    int64     // including layers that it shares; only from List

	descriptor oci.Descriptor
}

func newEntry(d oci.Descriptor, uses []Use) Entry {
	e := Entry{Ref: imagestore.Of(d), descriptor: d}
	e.Pulled, _ = time.Parse(time.RFC3339, d.Annotations[pulledKey])
	e.Replaced, _ = time.Parse(time.RFC3339, d.Annotations[replacedKey])
	for _, u := range uses {
		if u.needs(e.Ref) && !slices.Contains(e.Jobs, u.Job) {
			e.Jobs = append(e.Jobs, u.Job)
		}
	}
	return e
}

// Is tells whether a reference names the entry.
func (e Entry) Is(ref imagestore.Ref) bool { return ref.Matches(e.descriptor) }

// List returns the entries by name.
func (s Store) List(uses []Use) (all []Entry, _ error) {
	index, err := s.readIndex()
	if err != nil {
		return nil, err
	}
	for _, d := range index.Manifests {
		e, blobs := newEntry(d, uses), map[string]bool{}
		if err := s.mark(d.Digest, blobs); err != nil {
			return nil, err
		}
		for name := range blobs {
			if info, err := os.Stat(name); err == nil {
				e.Bytes += info.Size()
			}
		}
		all = append(all, e)
	}
	slices.SortFunc(all, func(a, b Entry) int { return strings.Compare(a.Ref.String(), b.Ref.String()) })
	return all, nil
}

// mark adds the paths of an image's blobs to a set. Those of other platforms need not exist.
func (s Store) mark(root digest.Digest, blobs map[string]bool) error {
	if root.Validate() != nil || blobs[s.blob(root)] {
		return nil
	}
	blobs[s.blob(root)] = true
	text, err := os.ReadFile(s.blob(root))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	m, err := parseManifest(text)
	if err != nil {
		return nil // no task can start from it
	}
	for _, child := range m.Manifests {
		if err := s.mark(child.Digest, blobs); err != nil {
			return err
		}
	}
	for _, d := range m.blobs() {
		blobs[s.blob(d.Digest)] = true
	}
	return nil
}

// A Removal is what Remove has done.
type Removal struct {
	Removed, InUse []Entry // of those that were chosen
	FreedBytes     int64
}

// Remove removes the chosen entries that no job uses, and all blobs that nothing needs. It waits for running pulls.
// uses must include every job that has found its image in the index before the call.
func (s Store) Remove(ctx context.Context, chosen func(Entry) bool, uses func() ([]Use, error)) (*Removal, error) {
	held, err := s.lock(ctx, storeLock, unix.LOCK_EX)
	if err != nil {
		return nil, err
	}
	defer held.Close()
	return s.removeLocked(ctx, chosen, uses)
}

// Collect removes the unused images whose tags have gone to newer ones some time ago. It does nothing during a pull.
func (s Store) Collect(ctx context.Context, now time.Time, uses func() ([]Use, error)) error {
	old := func(e Entry) bool { return !e.Replaced.IsZero() && now.Sub(e.Replaced) > dc.ReplacedImageAge }
	index, err := s.readIndex()
	isOld := func(d oci.Descriptor) bool { return old(newEntry(d, nil)) }
	if err != nil || !slices.ContainsFunc(index.Manifests, isOld) {
		return err
	}
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	held, err := s.lock(noWait, storeLock, unix.LOCK_EX)
	if err != nil {
		return nil
	}
	defer held.Close()
	_, err = s.removeLocked(ctx, old, uses)
	return err
}

// removeLocked asks for the uses again after it has changed the index, because a job may have been submitted between.
func (s Store) removeLocked(
	ctx context.Context, chosen func(Entry) bool, uses func() ([]Use, error),
) (*Removal, error) {
	before, err := uses()
	if err != nil {
		return nil, err
	}
	var taken, kept []oci.Descriptor
	r := &Removal{}
	err = s.editIndex(ctx, func(entries []oci.Descriptor) []oci.Descriptor {
		kept = slices.DeleteFunc(entries, func(d oci.Descriptor) bool {
			switch e := newEntry(d, before); {
			case !chosen(e):
			case len(e.Jobs) > 0:
				r.InUse = append(r.InUse, e)
			default:
				taken = append(taken, d)
				return true
			}
			return false
		})
		return kept
	})
	if err != nil {
		return nil, err
	}
	after, err := uses()
	var back []oci.Descriptor
	for _, d := range taken {
		if e := newEntry(d, after); err != nil || len(e.Jobs) > 0 {
			back, r.InUse = append(back, d), append(r.InUse, e)
		} else {
			r.Removed = append(r.Removed, e)
		}
	}
	if len(back) > 0 {
		kept = append(kept, back...)
		err = errors.Join(err, s.editIndex(ctx, func([]oci.Descriptor) []oci.Descriptor { return kept }))
	}
	if err != nil {
		return nil, err
	}
	r.FreedBytes, err = s.sweep(ctx, kept, after)
	return r, err
}

// sweep deletes partial files, and the blobs that neither an entry nor a job needs.
func (s Store) sweep(ctx context.Context, entries []oci.Descriptor, uses []Use) (freedBytes int64, _ error) {
	needed := map[string]bool{}
	for _, u := range uses {
		entries = append(entries, oci.Descriptor{Digest: u.Image.Digest})
	}
	for _, d := range entries {
		if err := s.mark(d.Digest, needed); err != nil {
			return 0, err
		}
	}
	remove := func(name string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil || e.IsDir() || needed[name] {
			return err
		}
		if info, err := e.Info(); err == nil {
			freedBytes += info.Size()
		}
		return errors.Join(os.Remove(name), ctx.Err())
	}
	err := errors.Join(filepath.WalkDir(s.path(partialDir), remove),
		filepath.WalkDir(s.path(oci.ImageBlobsDir), remove))
	return freedBytes, err
}
