package image

import (
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"path"
	"runtime"
	"slices"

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

// blob is where a descriptor points; nowhere, if its digest is none.
func blob(dir string, d oci.Descriptor) string {
	if d.Digest.Validate() != nil {
		return path.Join(dir, oci.ImageBlobsDir, "(a malformed digest)")
	}
	return path.Join(dir, oci.ImageBlobsDir, d.Digest.Algorithm().String(), d.Digest.Encoded())
}

// manifest finds the first image for this machine.
func manifest(from fs.FS, dir string) (*oci.Manifest, error) {
	name := path.Join(dir, oci.ImageIndexFile)
	for range maxIndexes {
		var either struct {
			oci.Manifest
			Manifests []oci.Descriptor `json:"manifests"`
		}
		if err := readJSON(from, name, &either); err != nil || either.Config.Digest != "" {
			return &either.Manifest, err
		}
		at := slices.IndexFunc(either.Manifests, func(d oci.Descriptor) bool {
			return d.Platform == nil || d.Platform.OS == runtime.GOOS && d.Platform.Architecture == runtime.GOARCH
		})
		if at < 0 {
			break
		}
		name = blob(dir, either.Manifests[at])
	}
	return nil, fmt.Errorf("it holds no image for %s/%s", runtime.GOOS, runtime.GOARCH)
}

func (u *unpacker) layout(from fs.FS, dir string, config *oci.ImageConfig) error {
	m, err := manifest(from, dir)
	if err != nil {
		return err
	}
	var whole oci.Image
	if err := readJSON(from, blob(dir, m.Config), &whole); err != nil {
		return err
	}
	*config = whole.Config
	for _, layer := range m.Layers {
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
