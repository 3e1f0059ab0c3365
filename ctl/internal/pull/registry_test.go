package pull

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc/imagestore"
)

// A fakeRegistry can misbehave, which the real one of tests/script cannot be made to.
type fakeRegistry struct {
	t    *testing.T
	host string

	mu       sync.Mutex
	content  map[string][]byte // by digest or tag
	types    map[string]string
	requests map[string]int
	// fault answers the nth request for a digest or tag in place of the registry, or returns false.
	fault func(w http.ResponseWriter, r *http.Request, name string, nth int) bool
}

func newRegistry(t *testing.T) *fakeRegistry {
	f := &fakeRegistry{t: t, content: map[string][]byte{}, types: map[string]string{}, requests: map[string]int{}}
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	f.host = strings.TrimPrefix(server.URL, "http://")
	return f
}

func (f *fakeRegistry) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := path.Base(r.URL.Path)
	f.mu.Lock()
	f.requests[name]++
	content, kind, nth, fault := f.content[name], f.types[name], f.requests[name], f.fault
	f.mu.Unlock()
	switch {
	case fault != nil && fault(w, r, name, nth):
	case content == nil:
		http.NotFound(w, r)
	default:
		w.Header().Set("Content-Type", kind)
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
	}
}

func (f *fakeRegistry) setFault(fault func(w http.ResponseWriter, r *http.Request, name string, nth int) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fault = fault
}

func (f *fakeRegistry) asked(layer string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.requests[digest.FromString(layer).String()]
}

func (f *fakeRegistry) put(mediaType string, content []byte, names ...string) oci.Descriptor {
	f.mu.Lock()
	defer f.mu.Unlock()
	d := oci.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(content), Size: int64(len(content))}
	for _, name := range append(names, d.Digest.String()) {
		f.content[name], f.types[name] = content, mediaType
	}
	return d
}

// image adds one whose command is its architecture. Its layers are these texts.
func (f *fakeRegistry) image(tag, arch string, layers ...string) oci.Descriptor {
	platform := oci.Platform{OS: "linux", Architecture: arch}
	config := oci.Image{Platform: platform, Config: oci.ImageConfig{Cmd: []string{arch}}}
	m := manifest{SchemaVersion: 2, Config: f.put(oci.MediaTypeImageConfig, must(json.Marshal(config)))}
	for _, layer := range layers {
		m.Layers = append(m.Layers, f.put(oci.MediaTypeImageLayer, []byte(layer)))
	}
	d := f.put(oci.MediaTypeImageManifest, must(json.Marshal(m)), tag)
	d.Platform = &platform
	return d
}

func (f *fakeRegistry) ref(suffix string) imagestore.Ref {
	return must(imagestore.Parse(f.host + "/app" + suffix))
}

// pull is for amd64 unless the options say otherwise.
func (f *fakeRegistry) pull(s Store, suffix string, o Options) (*Image, error) {
	if o.pause = time.Millisecond; o.Architectures == nil {
		o.Architectures = []string{"amd64"}
	}
	return s.Pull(f.t.Context(), f.ref(suffix), o)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
