package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"

	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc"
)

const (
	maxJSONBytes = 4 * dc.MiB
	maxIndexes   = 8 // within each other
)

func isLayout(from fs.FS, dir string) bool {
	_, err := fs.Stat(from, path.Join(dir, oci.ImageLayoutFile))
	return err == nil
}

func readJSON(from fs.FS, name string, v any) error {
	f, err := from.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := json.NewDecoder(io.LimitReader(f, maxJSONBytes)).Decode(v); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// readBlob decodes a manifest or a config, which must be what its descriptor says.
func readBlob(from fs.FS, dir string, d oci.Descriptor, v any) error {
	name := blob(dir, d)
	f, err := from.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxJSONBytes+1))
	switch {
	case err != nil:
	case len(text) > maxJSONBytes:
		err = fmt.Errorf("it exceeds the limit of %d MiB", maxJSONBytes/dc.MiB)
	case d.Digest.Validate() != nil || d.Digest.Algorithm().FromBytes(text) != d.Digest:
		err = errors.New("it does not have that digest; copy the image again")
	case d.Size != 0 && d.Size != int64(len(text)):
		err = fmt.Errorf("it has %d bytes, and its descriptor says %d", len(text), d.Size)
	default:
		err = json.Unmarshal(text, v)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// blob is where a descriptor points; nowhere, if its digest is none.
func blob(dir string, d oci.Descriptor) string {
	if d.Digest.Validate() != nil {
		return path.Join(dir, oci.ImageBlobsDir, "(a malformed digest)")
	}
	return path.Join(dir, oci.ImageBlobsDir, d.Digest.Algorithm().String(), d.Digest.Encoded())
}

func (u *unpacker) layout(from fs.FS, dir, reference string, img *Image) error {
	chosen, err := choose(from, dir, reference)
	if err != nil {
		return err
	}
	img.Config, img.Health, img.Note = chosen.config, chosen.health, chosen.note
	for _, layer := range chosen.layers {
		if err := layer.Digest.Validate(); err != nil {
			return err
		}
		sum := layer.Digest.Verifier()
		if err := u.archive(from, blob(dir, layer), sum); err != nil {
			return err
		}
		if !sum.Verified() {
			return fmt.Errorf("layer %s does not have that digest", layer.Digest)
		}
	}
	return nil
}
