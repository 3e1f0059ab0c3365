package pull

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc/imagestore"
)

// An Export is an image that is about to leave a store. Removals wait until it is closed.
type Export struct {
	// Digest is that of the copy. It differs from the store's if the image has parts that were never pulled, since an
	// index must not name what the copy lacks.
	Digest    digest.Digest
	Rewritten bool
	Platforms []string // such as linux/amd64
	SizeBytes int64

	store     Store
	held      io.Closer
	root      oci.Descriptor
	blobs     []oci.Descriptor // configs and layers
	manifests []storedManifest // each after those that it names
	images    []exportedImage
	visited   int
}

type storedManifest struct {
	oci.Descriptor
	text []byte
}

type exportedImage struct {
	*manifest
	architecture string
}

// Export finds all that the store has of an image.
func (s Store) Export(ctx context.Context, ref imagestore.Ref) (_ *Export, err error) {
	e := &Export{store: s}
	if e.held, err = s.Hold(ctx); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			e.Close()
		}
	}()
	index, err := s.readIndex()
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(index.Manifests, ref.Matches)
	if at < 0 {
		return nil, errors.New("you have no such image; see dcctl image ls")
	}
	stored := index.Manifests[at]
	root, complete, err := e.add(stored)
	if err != nil {
		return nil, err
	}
	if !complete {
		return nil, errors.New("some of its layers are missing; pull or build it again")
	}
	root.Annotations = nil // they are those of its entry in an index
	e.root, e.Digest, e.Rewritten = root, root.Digest, root.Digest != stored.Digest
	for _, d := range e.blobs {
		e.SizeBytes += d.Size
	}
	return e, nil
}

// Close lets removals go on.
func (e *Export) Close() error { return e.held.Close() }

// add takes in a manifest or an index if anything of it is complete, and returns what stands for it in the copy.
func (e *Export) add(d oci.Descriptor) (_ oci.Descriptor, complete bool, _ error) {
	text, err := e.store.read(d)
	if errors.Is(err, fs.ErrNotExist) {
		return d, false, nil
	} else if err != nil {
		return d, false, err
	}
	if e.visited++; e.visited > maxManifests {
		return d, false, errors.New("its indexes have too many entries")
	}
	m, err := parseManifest(text)
	if err != nil {
		return d, false, err
	}
	if m.Config.Digest == "" {
		return e.addIndex(storedManifest{d, text}, m.Manifests)
	}
	if slices.ContainsFunc(m.blobs(), func(d oci.Descriptor) bool { return !e.store.has(d) }) {
		return d, false, nil
	}
	e.addManifest(storedManifest{d, text})
	return d, true, e.addImage(m)
}

func (e *Export) addIndex(index storedManifest, entries []oci.Descriptor) (_ oci.Descriptor, complete bool, _ error) {
	var kept []oci.Descriptor
	for _, entry := range entries {
		d, complete, err := e.add(entry)
		if err != nil {
			return d, false, err
		}
		if complete {
			kept = append(kept, d)
		}
	}
	switch same := func(a, b oci.Descriptor) bool { return a.Digest == b.Digest }; {
	case len(kept) == 0:
		return index.Descriptor, false, nil
	case slices.EqualFunc(kept, entries, same):
	case len(kept) == 1:
		return kept[0], true, nil
	default:
		shorter := oci.Index{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: index.MediaType, Manifests: kept}
		index.text, _ = json.Marshal(shorter) // its parts were read from JSON
		index.Digest, index.Size = digest.FromBytes(index.text), int64(len(index.text))
	}
	e.addManifest(index)
	return index.Descriptor, true, nil
}

func (e *Export) addManifest(m storedManifest) {
	if !slices.ContainsFunc(e.manifests, func(other storedManifest) bool { return other.Digest == m.Digest }) {
		e.manifests = append(e.manifests, m)
	}
}

func (e *Export) addImage(m *manifest) error {
	text, err := e.store.read(m.Config)
	if err != nil {
		return err
	}
	var platform oci.Platform
	if err := json.Unmarshal(text, &platform); err != nil {
		return fmt.Errorf("its config cannot be read: %w", err)
	}
	e.images = append(e.images, exportedImage{m, platform.Architecture})
	if name := platform.OS + "/" + platform.Architecture; !slices.Contains(e.Platforms, name) {
		e.Platforms = append(e.Platforms, name)
	}
	for _, d := range m.blobs() {
		if !slices.ContainsFunc(e.blobs, func(other oci.Descriptor) bool { return other.Digest == d.Digest }) {
			e.blobs = append(e.blobs, d)
		}
	}
	return nil
}

// A blobReader reads a blob of a store. If that is damaged, it fails in place of giving the last bytes.
type blobReader struct {
	io.ReadCloser
	ctx       context.Context
	d         oci.Descriptor
	verifier  digest.Verifier
	leftBytes int64
	progress  func(n int)
}

func (s Store) openVerified(ctx context.Context, d oci.Descriptor, progress func(n int)) (*blobReader, error) {
	f, err := s.OpenBlob(d.Digest)
	if err != nil {
		return nil, err
	}
	return &blobReader{f, ctx, d, d.Digest.Verifier(), d.Size, progress}, nil
}

func (r *blobReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	if r.leftBytes == 0 {
		return 0, io.EOF
	}
	n, err := r.ReadCloser.Read(p[:min(int64(len(p)), r.leftBytes)])
	_, _ = r.verifier.Write(p[:n]) // a hash does not fail
	r.leftBytes -= int64(n)
	if err == io.EOF || r.leftBytes == 0 && !r.verifier.Verified() {
		return 0, permanent{fmt.Errorf("%.19s is damaged in your store; remove the image, and pull or build it again",
			r.d.Digest)}
	}
	r.progress(n)
	return n, err
}
