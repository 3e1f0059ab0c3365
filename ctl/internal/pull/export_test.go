package pull

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc/imagestore"
)

// saved returns the files of the archive of an image.
func saved(t *testing.T, s Store, ref imagestore.Ref) (*Export, map[string][]byte, error) {
	e, err := s.Export(t.Context(), ref)
	if err != nil {
		return nil, nil, err
	}
	defer e.Close()
	var archive bytes.Buffer
	if err := e.Save(t.Context(), &archive, ref, func(int64) {}); err != nil {
		return nil, nil, err
	}
	files, r := map[string][]byte{}, tar.NewReader(&archive)
	for h, err := r.Next(); err != io.EOF; h, err = r.Next() {
		if files[h.Name] != nil {
			t.Errorf("the archive has %s twice", h.Name)
		}
		files[h.Name] = must(io.ReadAll(r))
	}
	return e, files, nil
}

// wantComplete follows a manifest or an index, and returns how many images it has.
func wantComplete(t *testing.T, files map[string][]byte, text []byte) (images int) {
	t.Helper()
	m := must(parseManifest(text))
	for _, d := range slices.Concat(m.blobs(), m.Manifests) {
		if digest.FromBytes(files[blobName(d)]) != d.Digest {
			t.Fatalf("the archive lacks %s", d.Digest)
		}
	}
	for _, d := range m.Manifests {
		images += wantComplete(t, files, files[blobName(d)])
	}
	return max(images, 1)
}

func TestACopyNamesOnlyWhatWasPulled(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	index := manifest{SchemaVersion: 2, Manifests: []oci.Descriptor{
		r.image("a", "s390x", "s"), r.image("b", "arm64", "shared", "r"), r.image("c", "amd64", "shared", "a"),
	}}
	root := r.put(oci.MediaTypeImageIndex, must(json.Marshal(index)), "1")
	for n, architectures := range [][]string{{"amd64"}, {"arm64"}, {"s390x"}} {
		must(r.pull(s, ":1", Options{Architectures: architectures}))
		e, files, err := saved(t, s, r.ref(":1"))
		if err != nil {
			t.Fatal(err)
		}
		if got := wantComplete(t, files, files[oci.ImageIndexFile]); got != n+1 || len(e.Platforms) != n+1 {
			t.Errorf("after %d pulls the copy has %d images, for %v", n+1, got, e.Platforms)
		}
		if whole := n == 2; e.Rewritten == whole || (e.Digest == root.Digest) != whole {
			t.Errorf("after %d pulls the copy has the digest %s, and the registry %s", n+1, e.Digest, root.Digest)
		}
	}
}

func TestADamagedImageIsNotCopied(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	r.image("1", "amd64", "layer")
	_, _, err := saved(t, s, r.ref(":1"))
	wantError(t, err, "no such image")
	must(r.pull(s, ":1", Options{}))
	for content, want := range map[string]string{"LAYER": "is damaged", "short": "is damaged", "cut": "are missing"} {
		if err := os.WriteFile(s.blob(digest.FromString("layer")), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		_, _, err = saved(t, s, r.ref(":1"))
		wantError(t, err, want)
	}
}

// takePushes has a registry store what is pushed. It breaks the first upload of each blob.
func (f *fakeRegistry) takePushes() {
	f.setFault(func(w http.ResponseWriter, r *http.Request, name string, nth int) bool {
		if r.Method == http.MethodHead || r.Method == http.MethodGet {
			return false
		}
		body, err := io.ReadAll(r.Body)
		f.mu.Lock()
		f.requests["upload "+string(body)]++
		first := f.requests["upload "+string(body)] == 1
		f.mu.Unlock()
		switch {
		case r.Method == http.MethodPost:
			w.Header().Set("Location", "/upload")
			w.WriteHeader(http.StatusAccepted)
		case err != nil || first && name == "upload":
			w.WriteHeader(http.StatusBadGateway)
		default:
			f.put(r.Header.Get("Content-Type"), body, name)
			w.WriteHeader(http.StatusCreated)
		}
		return true
	})
}

func TestAPushSendsWhatIsMissingAndTagsLast(t *testing.T) {
	from, to, s := newRegistry(t), newRegistry(t), Store(t.TempDir())
	image := from.image("1", "amd64", "one", "two")
	must(from.pull(s, ":1", Options{}))
	to.put(oci.MediaTypeImageLayer, []byte("one"))
	to.takePushes()
	e := must(s.Export(t.Context(), from.ref(":1")))
	defer e.Close()
	var done, total int64
	o := Options{pause: time.Millisecond, Progress: func(d, all int64) { done, total = d, all }}

	layer := s.blob(digest.FromString("two"))
	must(0, os.WriteFile(layer, []byte("TWO"), 0o600))
	_, err := e.Push(t.Context(), to.ref(":2"), o)
	wantError(t, err, "is damaged")
	_, err = to.pull(Store(t.TempDir()), ":2", Options{})
	wantError(t, err, "does not have it")

	must(0, os.WriteFile(layer, []byte("two"), 0o600))
	if sent := must(e.Push(t.Context(), to.ref(":2"), o)); sent != 3 || done != total || total != e.SizeBytes {
		t.Errorf("it has sent %d bytes, and shown %d of %d", sent, done, total)
	}
	if img := must(to.pull(Store(t.TempDir()), ":2", Options{})); img.Ref.Digest != image.Digest {
		t.Errorf("got %s, want %s", img.Ref.Digest, image.Digest)
	}
	_, err = e.Push(t.Context(), to.ref(fmt.Sprint("@", digest.FromString("other"))), o)
	wantError(t, err, "name a target with a tag")

	o.hub, o.Mirror = to.host, "http://"+from.host+"#only"
	_, err = e.Push(t.Context(), must(imagestore.Parse("app")), o)
	wantError(t, err, "does not use Docker Hub")
}
