package build

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/ctl/internal/pull"
	"missingos/srv/dc/buildjob"
)

// A registry serves a store to BuildKit, with the part of the distribution protocol that this uses. It changes no tags.
// It needs no password, since no step has its socket.
type registry struct {
	*http.ServeMux
	store pull.Store

	mu     sync.Mutex
	need   func(reference string) digest.Digest // nil after close
	pulled map[string]digest.Digest
	failed error // the last write to the store that has failed
}

// newRegistry takes a need that returns "" for an image that cannot be pulled.
func newRegistry(store pull.Store, need func(reference string) digest.Digest) *registry {
	g := &registry{ServeMux: http.NewServeMux(), store: store, need: need, pulled: map[string]digest.Digest{}}
	const output = "/v2/" + buildjob.Output
	g.handle("GET /v2/{name...}", g.get)
	g.handle("POST "+output+"/blobs/uploads/{$}", beginUpload)
	g.handle("PUT /upload", g.upload)
	g.handle("PUT "+output+"/manifests/{digest}", g.putManifest)
	return g
}

func (g *registry) handle(pattern string, handler func(http.ResponseWriter, *http.Request) error) {
	g.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		switch err := handler(w, r); {
		case err == nil:
		case r.Method == http.MethodGet || r.Method == http.MethodHead:
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, `{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "it is not in your store"}]}`)
		default:
			g.mu.Lock()
			g.failed = err
			g.mu.Unlock()
			w.WriteHeader(http.StatusConflict) // BuildKit would repeat a request after an error of the server
		}
	})
}

// close ends the calls of need, and returns the last write to the store that has failed.
func (g *registry) close() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.need = nil
	return g.failed
}

func (g *registry) get(w http.ResponseWriter, r *http.Request) error {
	dir, name := path.Split(r.PathValue("name"))
	d := digest.Digest(name)
	if repository, isManifest := strings.CutSuffix(dir, "/manifests/"); isManifest {
		m, err := g.manifest(d)
		if err != nil && repository != buildjob.Output {
			d = g.resolve(repository, name)
			m, err = g.manifest(d)
		}
		if err != nil {
			return err
		}
		w.Header().Set("Content-Type", m.MediaType)
	}
	f, err := g.store.OpenBlob(d)
	if err != nil {
		return err
	}
	defer f.Close()
	w.Header().Set("Docker-Content-Digest", d.String())
	http.ServeContent(w, r, "", time.Time{}, f)
	return nil
}

// manifest also reads an index, which has no config.
func (g *registry) manifest(d digest.Digest) (m oci.Manifest, _ error) {
	f, err := g.store.OpenBlob(d)
	if err != nil {
		return m, err
	}
	defer f.Close()
	if err = json.NewDecoder(f).Decode(&m); m.MediaType == "" {
		if m.MediaType = oci.MediaTypeImageManifest; m.Config.Digest == "" {
			m.MediaType = oci.MediaTypeImageIndex
		}
	}
	return m, err
}

// resolve asks the caller once for each reference, so that all stages have the same image.
func (g *registry) resolve(repository, tag string) digest.Digest {
	reference := repository + ":" + tag
	if strings.Contains(tag, ":") {
		reference = repository + "@" + tag
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, asked := g.pulled[reference]; !asked && g.need != nil {
		g.pulled[reference] = g.need(reference)
	}
	return g.pulled[reference]
}

func beginUpload(w http.ResponseWriter, _ *http.Request) error {
	w.Header().Set("Location", "/upload")
	w.WriteHeader(http.StatusAccepted)
	return nil
}

// upload takes a blob in one piece.
func (g *registry) upload(w http.ResponseWriter, r *http.Request) error {
	d := oci.Descriptor{Digest: digest.Digest(r.URL.Query().Get("digest")), Size: r.ContentLength}
	return g.add(w, r, d, r.Body)
}

func (g *registry) putManifest(w http.ResponseWriter, r *http.Request) error {
	text, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	return g.add(w, r, oci.Descriptor{Digest: digest.FromBytes(text), Size: int64(len(text))}, bytes.NewReader(text))
}

func (g *registry) add(w http.ResponseWriter, r *http.Request, d oci.Descriptor, content io.Reader) error {
	if err := g.store.AddBlob(r.Context(), d, content); err != nil {
		return err
	}
	w.Header().Set("Docker-Content-Digest", d.Digest.String())
	w.WriteHeader(http.StatusCreated)
	return nil
}
