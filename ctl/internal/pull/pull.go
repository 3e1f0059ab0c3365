package pull

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"

	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

// parallelLayers are downloaded at once.
const parallelLayers = 3

// A Policy says when the registry is asked.
type Policy int

// The policies.
const (
	Always Policy = iota
	IfMissing
	Never
)

// Options say how to pull. The zero value pulls anonymously, for this machine's architecture.
type Options struct {
	Policy        Policy
	Architectures []string
	PlainHTTP     bool
	Credentials   string // the path of a file in the format of Docker's config.json, which need not exist
	Mirror        string // "URL" is asked before Docker Hub, and "URL#only" in its place
	Unattended    bool   // nobody waits, so a registry that does not answer gets minutes to come back
	// Warn is told of long waits and of a failed mirror. It may be called concurrently. Optional.
	Warn func(text string)
	// Progress gets the bytes of the layers that the store lacked. It is not called concurrently. Optional.
	Progress func(doneBytes, totalBytes int64)

	stall, pause time.Duration // for tests
	hub          string        // for tests: the host of Docker Hub
}

func (o *Options) warn(text string) {
	if o.Warn != nil {
		o.Warn(text)
	}
}

// An Image is in a store.
type Image struct {
	Ref             imagestore.Ref // with its digest
	Config          oci.ImageConfig
	ConfigText      []byte   // also has what Docker adds
	Lacks           []string // the architectures that it is not for
	DownloadedBytes int64    // of layers
}

// Pull makes sure that the store has an image.
func (s Store) Pull(ctx context.Context, ref imagestore.Ref, o Options) (*Image, error) {
	if len(o.Architectures) == 0 {
		o.Architectures = []string{runtime.GOARCH}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, dc.MaxPullTime,
		fmt.Errorf("it has taken more than %v (MaxPullTime)", dc.MaxPullTime))
	defer cancel()
	held, err := s.lock(ctx, storeLock, unix.LOCK_SH)
	if err != nil {
		return nil, err
	}
	defer held.Close()
	if o.Policy != Always {
		if img, err := s.find(ref, o.Architectures); err == nil || o.Policy == Never {
			return img, err
		}
	}
	return s.fetch(ctx, ref, &o)
}

// find returns an image that is complete for these architectures.
func (s Store) find(ref imagestore.Ref, architectures []string) (*Image, error) {
	index, err := s.readIndex()
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(index.Manifests, ref.Matches)
	if at < 0 {
		return nil, errors.New("it has not been pulled")
	}
	chosen, err := selectImage(index.Manifests[at], architectures, s.read)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(chosen.layers, func(d oci.Descriptor) bool { return !s.has(d) }) {
		return nil, errors.New("some of its layers are missing; pull it again")
	}
	ref.Digest = index.Manifests[at].Digest
	return chosen.image(ref), nil
}

func (s *selection) image(ref imagestore.Ref) *Image {
	img := &Image{Ref: ref}
	for _, arch := range slices.Backward(s.wanted) {
		if config, ok := s.configs[arch]; ok {
			img.Config, img.ConfigText = config, s.texts[arch]
		} else {
			img.Lacks = append(img.Lacks, arch)
		}
	}
	return img
}

// A download is one pull that asks the registry.
type download struct {
	store   Store
	from    *source
	options *Options

	mu                   sync.Mutex
	done, total, fetched int64 // bytes; done includes what other pulls have fetched meanwhile
}

func (d *download) run(ctx context.Context, ref imagestore.Ref) (*Image, error) {
	root, rootText, err := d.from.resolve(ctx, ref, d.store)
	if err != nil {
		return nil, err
	}
	chosen, err := selectImage(root, d.options.Architectures, func(small oci.Descriptor) ([]byte, error) {
		text, err := d.store.read(small)
		if err == nil {
			return text, nil
		}
		if text = rootText; small.Digest != root.Digest {
			if text, err = d.from.read(ctx, small); err != nil {
				return nil, err
			}
		}
		intact := func() bool { _, err := d.store.read(small); return err == nil }
		return text, d.store.put(ctx, small, intact, func(w io.Writer) error { _, err := w.Write(text); return err })
	})
	if err != nil {
		return nil, err
	}
	if err := d.layers(ctx, slices.DeleteFunc(chosen.layers, d.store.has)); err != nil {
		return nil, err
	}
	if err := d.store.record(ctx, ref, root); err != nil {
		return nil, err
	}
	ref.Digest = root.Digest
	img := chosen.image(ref)
	img.DownloadedBytes = d.fetched
	return img, nil
}

func (d *download) layers(ctx context.Context, missing []oci.Descriptor) error {
	for _, layer := range missing {
		d.total += layer.Size
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelLayers)
	for _, layer := range missing {
		group.Go(func() error {
			left := layer.Size
			err := d.store.put(ctx, layer, func() bool { return d.store.has(layer) }, func(w io.Writer) error {
				return d.from.copy(ctx, layer, io.MultiWriter(w, notifier(func(n int) {
					left -= int64(n)
					d.advance(int64(n), int64(n))
				})))
			})
			if err != nil {
				return fmt.Errorf("layer %.19s: %w", layer.Digest, err)
			}
			d.advance(left, 0)
			return nil
		})
	}
	return group.Wait()
}

func (d *download) advance(done, fetched int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.done, d.fetched = d.done+done, d.fetched+fetched; d.options.Progress != nil {
		d.options.Progress(d.done, d.total)
	}
}

// put adds a blob, unless another pull has done so by the time that this one has the blob's lock. That lock is on the
// partial file, which is renamed or removed only when the blob exists, or by a removal.
func (s Store) put(ctx context.Context, d oci.Descriptor, exists func() bool, fill func(io.Writer) error) error {
	for _, dir := range []string{s.path(partialDir), filepath.Dir(s.blob(d.Digest))} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	f, err := s.lock(ctx, filepath.Join(partialDir, d.Digest.Encoded()), unix.LOCK_EX)
	if err != nil {
		return err
	}
	defer f.Close()
	if exists() {
		_ = os.Remove(f.Name()) // usually it has become the blob
		return nil
	}
	if !isNamed(f) { // it has become the blob, but that has another size than this manifest says
		return wrongDigest(d)
	}
	if err := f.Truncate(0); err != nil {
		return err
	}
	w := bufio.NewWriterSize(f, dc.MiB)
	if err = fill(w); err == nil {
		err = w.Flush()
	}
	if err != nil {
		_ = f.Truncate(0) // at worst it takes space until the next removal
		return err
	}
	return publish(f, s.blob(d.Digest))
}

// isNamed tells whether a file still has the name under which it was opened.
func isNamed(f *os.File) bool {
	opened, err := f.Stat()
	named, gone := os.Stat(f.Name())
	return err == nil && gone == nil && os.SameFile(opened, named)
}
