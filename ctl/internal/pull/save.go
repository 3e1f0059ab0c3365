package pull

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"path"
	"runtime"
	"slices"

	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc/imagestore"
)

// containerdNameKey annotates an entry of an index with the name under which containerd, and so Docker, loads it.
const containerdNameKey = "io.containerd.image.name"

// A savedImage is an entry of Docker's manifest.json.
type savedImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// Save writes a tar archive that is both an OCI layout and an archive of `docker save`. The latter holds one
// architecture, which is this machine's if the image has that. progress gets the bytes of blobs so far.
func (e *Export) Save(ctx context.Context, w io.Writer, name imagestore.Ref, progress func(doneBytes int64)) error {
	archive := tar.NewWriter(w)
	for _, file := range e.smallFiles(name) {
		if err := addFile(archive, file.name, int64(len(file.text)), bytes.NewReader(file.text)); err != nil {
			return err
		}
	}
	var done int64
	for _, d := range e.blobs {
		content, err := e.store.openVerified(ctx, d, func(n int) {
			done += int64(n)
			progress(done)
		})
		if err != nil {
			return err
		}
		err = addFile(archive, blobName(d), d.Size, content)
		content.Close()
		if err != nil {
			return err
		}
	}
	return archive.Close()
}

type smallFile struct {
	name string
	text []byte
}

func (e *Export) smallFiles(name imagestore.Ref) []smallFile {
	root, saved := e.root, savedImage{}
	if name.Digest = ""; name.Tag != "" {
		root.Annotations = map[string]string{oci.AnnotationRefName: name.String(), containerdNameKey: name.String()}
		saved.RepoTags = []string{name.String()}
	}
	isOwn := func(i exportedImage) bool { return i.architecture == runtime.GOARCH }
	image := e.images[max(slices.IndexFunc(e.images, isOwn), 0)]
	saved.Config = blobName(image.Config)
	for _, layer := range image.Layers {
		saved.Layers = append(saved.Layers, blobName(layer))
	}
	index := oci.Index{
		Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: oci.MediaTypeImageIndex,
		Manifests: []oci.Descriptor{root},
	}
	files := []smallFile{
		jsonFile(oci.ImageLayoutFile, oci.ImageLayout{Version: oci.ImageLayoutVersion}),
		jsonFile(oci.ImageIndexFile, index),
		jsonFile("manifest.json", []savedImage{saved}),
	}
	for _, m := range e.manifests {
		files = append(files, smallFile{blobName(m.Descriptor), m.text})
	}
	return files
}

func jsonFile[T any](name string, content T) smallFile {
	text, _ := json.Marshal(content) // it has only strings and numbers
	return smallFile{name, text}
}

func blobName(d oci.Descriptor) string {
	return path.Join(oci.ImageBlobsDir, d.Digest.Algorithm().String(), d.Digest.Encoded())
}

func addFile(archive *tar.Writer, name string, sizeBytes int64, content io.Reader) error {
	if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: sizeBytes}); err != nil {
		return err
	}
	_, err := io.Copy(archive, content)
	return err
}
