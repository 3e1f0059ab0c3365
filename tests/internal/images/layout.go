package images

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/tests/need"
)

// Options change an image.
type Options struct {
	Tag    string // "latest" if empty
	Add    string // a directory whose content becomes a further layer, with its modes and owners
	Config string // a JSON object whose members replace those of the image's configuration, such as {"User":"app"}
}

// Write is [Build] for a test.
func Write(t testing.TB, name, layout string, o Options) {
	t.Helper()
	if err := Build(name, layout, o); errors.Is(err, exec.ErrNotFound) {
		need.Missing(t, err.Error())
	} else if err != nil {
		t.Fatal(err)
	}
}

// Main is the command mkimage, and returns its exit status.
func Main(args []string) int {
	var o Options
	flags := flag.NewFlagSet("mkimage", flag.ContinueOnError)
	flags.StringVar(&o.Tag, "tag", "", "the tag in the layout (default latest)")
	flags.StringVar(&o.Add, "add", "", "a directory whose content becomes a further layer")
	flags.StringVar(&o.Config, "config", "", "a JSON object whose members replace those of the configuration")
	if flags.Parse(args) != nil || flags.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: mkimage [-tag TAG] [-add DIR] [-config JSON] base|postgres|redis|nginx LAYOUT")
		return 2
	}
	if err := Build(flags.Arg(0), flags.Arg(1), o); err != nil {
		fmt.Fprintln(os.Stderr, "mkimage:", err)
		return 1
	}
	return 0
}

// Build adds an image to the layout in a directory, which it creates if need be. The error is an exec.ErrNotFound if
// this machine lacks a program.
func Build(name, layout string, o Options) error {
	r, known := recipes[name]
	if !known {
		return fmt.Errorf("there is no image %q", name)
	}
	config := map[string]json.RawMessage{}
	for _, members := range []string{recipes["base"].config, r.config, cmp.Or(o.Config, "{}")} {
		if err := json.Unmarshal([]byte(members), &config); err != nil {
			return fmt.Errorf("the configuration: %w", err)
		}
	}
	steps := []func(*layer){baseFiles}
	if r.files != nil {
		steps = append(steps, r.files)
	}
	if o.Add != "" {
		steps = append(steps, func(l *layer) { l.tree(o.Add, "/") })
	}
	w := &layoutWriter{dir: layout}
	w.err = os.MkdirAll(filepath.Join(layout, oci.ImageBlobsDir, "sha256"), 0o755)
	manifest := oci.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: oci.MediaTypeImageManifest}
	rootFS, present := oci.RootFS{Type: "layers"}, map[string]bool{}
	for _, step := range steps {
		compressed, id, err := makeLayer(present, step)
		if err != nil {
			return err
		}
		manifest.Layers = append(manifest.Layers, w.blob(oci.MediaTypeImageLayerGzip, compressed))
		rootFS.DiffIDs = append(rootFS.DiffIDs, id)
	}
	history := slices.Repeat([]oci.History{{Created: &time.Time{}, CreatedBy: "mkimage"}}, len(steps))
	manifest.Config = w.blob(oci.MediaTypeImageConfig, encode(struct {
		oci.Platform
		Config map[string]json.RawMessage `json:"config"`
		RootFS oci.RootFS                 `json:"rootfs"`
		// Builders want an entry for each layer of a base image.
		History []oci.History `json:"history"`
	}{oci.Platform{OS: "linux", Architecture: runtime.GOARCH}, config, rootFS, history}))
	w.tag(w.blob(oci.MediaTypeImageManifest, encode(manifest)), cmp.Or(o.Tag, "latest"))
	return w.err
}

// A layoutWriter does nothing after its first error.
type layoutWriter struct {
	dir string
	err error
}

func (w *layoutWriter) write(name string, content []byte) {
	if w.err == nil {
		w.err = os.WriteFile(filepath.Join(w.dir, name), content, 0o644)
	}
}

func (w *layoutWriter) blob(mediaType string, content []byte) oci.Descriptor {
	d := oci.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(content), Size: int64(len(content))}
	name := filepath.Join(oci.ImageBlobsDir, "sha256", d.Digest.Encoded())
	// A blob that is there is left alone, since a task may be reading it.
	if info, err := os.Stat(filepath.Join(w.dir, name)); err != nil || info.Size() != d.Size {
		w.write(name, content)
	}
	return d
}

func (w *layoutWriter) tag(manifest oci.Descriptor, tag string) {
	index := oci.Index{Versioned: specs.Versioned{SchemaVersion: 2}}
	text, err := os.ReadFile(filepath.Join(w.dir, oci.ImageIndexFile))
	if err == nil {
		err = json.Unmarshal(text, &index)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		w.err = cmp.Or(w.err, err)
	}
	manifest.Annotations = map[string]string{oci.AnnotationRefName: tag}
	index.Manifests = append(slices.DeleteFunc(index.Manifests, func(d oci.Descriptor) bool {
		return d.Annotations[oci.AnnotationRefName] == tag
	}), manifest)
	w.write(oci.ImageLayoutFile, encode(oci.ImageLayout{Version: oci.ImageLayoutVersion}))
	w.write(oci.ImageIndexFile, encode(index))
}

func encode[T any](v T) []byte {
	text, _ := json.Marshal(v) // the types here cannot fail
	return text
}
