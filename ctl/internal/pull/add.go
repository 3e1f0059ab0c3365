package pull

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"slices"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/imagestore"
)

// This file is for builds, which add the blobs of an image first, and then its tags.

// Hold keeps removals out until it is closed. Without it, they would take the blobs that have no tag yet.
func (s Store) Hold(ctx context.Context) (io.Closer, error) {
	return s.lock(ctx, storeLock, unix.LOCK_SH)
}

// OpenBlob refuses a malformed digest.
func (s Store) OpenBlob(d digest.Digest) (*os.File, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	return os.Open(s.blob(d))
}

// AddBlob stores content, if it has that digest.
func (s Store) AddBlob(ctx context.Context, d oci.Descriptor, content io.Reader) error {
	if err := d.Digest.Validate(); err != nil {
		return err
	}
	return s.put(ctx, d, func() bool { return s.has(d) }, func(w io.Writer) error {
		verifier := d.Digest.Verifier()
		_, err := io.Copy(io.MultiWriter(w, verifier), content)
		if err == nil && !verifier.Verified() {
			return wrongDigest(d)
		}
		return err
	})
}

// Tagged returns the digest that a tag has, or "".
func (s Store) Tagged(ref imagestore.Ref) (digest.Digest, error) {
	index, err := s.readIndex()
	if err != nil {
		return "", err
	}
	pinned, _ := ref.Pin(index)
	return pinned.Digest, nil
}

// Tag names the image with that manifest, unless it lacks a layer or is for none of the architectures.
func (s Store) Tag(ctx context.Context, ref imagestore.Ref, d digest.Digest, architectures []string) (*Image, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	info, err := os.Stat(s.blob(d))
	if err != nil {
		return nil, err
	}
	root := oci.Descriptor{Digest: d, Size: info.Size()}
	text, err := s.read(root)
	if err != nil {
		return nil, err
	}
	var m oci.Manifest
	if err := json.Unmarshal(text, &m); err != nil {
		return nil, err
	}
	root.MediaType = m.MediaType
	chosen, err := selectImage(root, architectures, s.read)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(chosen.layers, func(d oci.Descriptor) bool { return !s.has(d) }) {
		return nil, errors.New("some of its layers are missing; remove it, and build it again")
	}
	now, err := s.Tagged(ref)
	if err == nil && now != d {
		err = s.record(ctx, ref, root)
	}
	ref.Digest = d
	return chosen.image(ref), err
}
