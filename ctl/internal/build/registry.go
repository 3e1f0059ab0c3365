package build

import (
	"bytes"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/ctl/internal/pull"
	"missingos/srv/dc/lazyregexp"
)

// registryAddress is in the task's private network. It is fixed, because Buildah remembers where it has seen a layer.
const registryAddress = "127.0.0.1:61999"

// hostLike matches all that could be the host of a registry.
var hostLike = lazyregexp.New(`(?:localhost|[a-zA-Z0-9][\w-]*(?:\.[\w-]+)+)(?::\d+)?|[a-zA-Z0-9][\w-]*:\d+`)

// registriesConf sends Buildah to our registry. It has no entry for all hosts, so this lists each word of the request
// that could be one. The host becomes the first part of the repository, in hexadecimal.
func registriesConf(r *Request) []byte {
	hosts := hostLike.FindAllString(fmt.Sprint("docker.io ", string(r.Dockerfile), " ", r.Args), -1)
	slices.Sort(hosts)
	const entry = "[[registry]]\nprefix = %q\nlocation = %q\ninsecure = true\n"
	text := fmt.Appendf([]byte("unqualified-search-registries = [\"docker.io\"]\n"), entry,
		registryAddress, registryAddress)
	for _, host := range slices.Compact(hosts) {
		if host != registryAddress {
			text = fmt.Appendf(text, entry, host, fmt.Sprintf("%s/%x", registryAddress, host))
		}
	}
	return text
}

// A registry serves a store to Buildah, with the part of the distribution protocol that this uses. It changes no tags.
type registry struct {
	*http.ServeMux
	store    pull.Store
	uploads  string // a directory
	password string // RUN has the same loopback

	defeatsCache atomic.Bool // a base image has an ONBUILD that Buildah's cache may get wrong
	baseAdds     atomic.Bool // one has an ONBUILD ADD

	mu     sync.Mutex
	need   func(reference string) digest.Digest
	pulled map[string]digest.Digest
	failed error // the last write to the store that has failed
}

// newRegistry takes a need that returns "" for an image that cannot be pulled.
func newRegistry(store pull.Store, need func(reference string) digest.Digest) *registry {
	g := &registry{
		ServeMux: http.NewServeMux(), store: store, uploads: os.TempDir(), password: rand.Text(), need: need,
		pulled: map[string]digest.Digest{},
	}
	g.handle("GET /v2/{$}", func(http.ResponseWriter, *http.Request) error { return nil })
	g.handle("GET /v2/{host}/{rest...}", g.get)
	g.handle("POST /v2/built/blobs/uploads/{$}", g.beginUpload)
	g.handle("PATCH /uploads/{id}", g.upload)
	g.handle("PUT /uploads/{id}", g.upload)
	g.handle("PUT /v2/built/manifests/{tag}", g.putManifest)
	return g
}

func (g *registry) authFile() []byte {
	return fmt.Appendf(nil, `{"auths": {%q: {"auth": %q}}}`, registryAddress,
		base64.StdEncoding.EncodeToString([]byte("build:"+g.password)))
}

func (g *registry) handle(pattern string, handler func(http.ResponseWriter, *http.Request) error) {
	g.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); subtle.ConstantTimeCompare([]byte(password), []byte(g.password)) == 0 {
			w.Header().Set("WWW-Authenticate", `Basic realm="build"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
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
			w.WriteHeader(http.StatusInsufficientStorage)
		}
	})
}

func (g *registry) failure() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.failed
}

func (g *registry) get(w http.ResponseWriter, r *http.Request) error {
	dir, name := path.Split("/" + r.PathValue("rest"))
	d := digest.Digest(name)
	if repository, isManifest := strings.CutSuffix(dir, "/manifests/"); isManifest {
		m, err := g.manifest(d)
		if err != nil {
			d = g.resolve(r.PathValue("host"), repository, name)
			m, err = g.manifest(d)
		}
		if err != nil {
			return err
		}
		g.noteTriggers(m.Config.Digest)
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

// noteTriggers looks for what hasBindMount, markArguments and Results.Find cannot see in the Dockerfile.
func (g *registry) noteTriggers(config digest.Digest) {
	f, err := g.store.OpenBlob(config)
	if err != nil {
		return // an index has none
	}
	defer f.Close()
	var image struct{ Config struct{ OnBuild []string } }
	_ = json.NewDecoder(f).Decode(&image) // Buildah reports it
	text := strings.Join(image.Config.OnBuild, "\n")
	if hasBindMount([]byte(text)) || variable.MatchString(text) {
		g.defeatsCache.Store(true)
	}
	if mayDownload.MatchString(text) {
		g.baseAdds.Store(true)
	}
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
func (g *registry) resolve(hexHost, repository, tag string) digest.Digest {
	host, err := hex.DecodeString(hexHost)
	if err != nil {
		return ""
	}
	reference := string(host) + repository + ":" + tag
	if strings.Contains(tag, ":") {
		reference = string(host) + repository + "@" + tag
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, asked := g.pulled[reference]; !asked {
		g.pulled[reference] = g.need(reference)
	}
	return g.pulled[reference]
}

func (g *registry) beginUpload(w http.ResponseWriter, r *http.Request) error {
	if f, err := g.store.OpenBlob(digest.Digest(r.URL.Query().Get("mount"))); err == nil {
		w.WriteHeader(http.StatusCreated)
		return f.Close()
	}
	w.Header().Set("Location", "/uploads/"+rand.Text())
	w.WriteHeader(http.StatusAccepted)
	return nil
}

// upload collects a blob on the node's drive, since its digest comes last.
func (g *registry) upload(w http.ResponseWriter, r *http.Request) error {
	name := filepath.Join(g.uploads, "upload-"+hex.EncodeToString([]byte(r.PathValue("id"))))
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := io.Copy(f, r.Body); err != nil {
		return err
	}
	if r.Method == http.MethodPatch {
		w.Header().Set("Location", r.URL.Path)
		w.WriteHeader(http.StatusAccepted)
		return nil
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		d := oci.Descriptor{Digest: digest.Digest(r.URL.Query().Get("digest")), Size: size}
		err = g.store.AddBlob(r.Context(), d, io.NewSectionReader(f, 0, size))
	}
	if err = errors.Join(err, os.Remove(name)); err == nil {
		w.WriteHeader(http.StatusCreated)
	}
	return err
}

func (g *registry) putManifest(w http.ResponseWriter, r *http.Request) error {
	text, err := io.ReadAll(r.Body)
	if err == nil {
		d := oci.Descriptor{Digest: digest.FromBytes(text), Size: int64(len(text))}
		err = g.store.AddBlob(r.Context(), d, bytes.NewReader(text))
	}
	if err == nil {
		w.WriteHeader(http.StatusCreated)
	}
	return err
}
