package build

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/opencontainers/go-digest"

	"missingos/ctl/internal/pull"
)

func TestTheRegistryServesTheStoreOnlyToBuildah(t *testing.T) {
	const manifest = `{"schemaVersion": 2}`
	d := digest.FromString(manifest)
	var asked []string
	g := newRegistry(pull.Store(t.TempDir()), func(reference string) digest.Digest {
		asked = append(asked, reference)
		return map[string]digest.Digest{"r.example:5/a/b:1": d}[reference]
	})
	g.uploads = t.TempDir()
	repository := fmt.Sprintf("/v2/%x/a/b", "r.example:5")
	for _, c := range []struct {
		method, path, body, password string
		want                         int
	}{
		{"PUT", "/v2/built/manifests/latest", manifest, "other", http.StatusUnauthorized},
		{"GET", repository + "/blobs/" + d.String(), "", g.password, http.StatusNotFound},
		{"PUT", "/uploads/1?digest=" + d.String(), "other content", g.password, http.StatusInsufficientStorage},
		{"PUT", "/uploads/2?digest=sha256:../../index.json", "", g.password, http.StatusInsufficientStorage},
		{"PATCH", "/uploads/3", manifest, g.password, http.StatusAccepted},
		{"PUT", "/uploads/3?digest=" + d.String(), "", g.password, http.StatusCreated},
		{"POST", "/v2/built/blobs/uploads/?mount=" + d.String(), "", g.password, http.StatusCreated},
		{"GET", repository + "/manifests/1", "", "", http.StatusUnauthorized},
		{"GET", repository + "/manifests/1", "", g.password, http.StatusOK},
		{"HEAD", repository + "/manifests/1", "", g.password, http.StatusOK},
		{"GET", repository + "/manifests/" + d.String(), "", g.password, http.StatusOK},
		{"GET", repository + "/manifests/2", "", g.password, http.StatusNotFound},
	} {
		r, w := httptest.NewRequest(c.method, c.path, strings.NewReader(c.body)), httptest.NewRecorder()
		r.SetBasicAuth("build", c.password)
		if g.ServeHTTP(w, r); w.Code != c.want {
			t.Errorf("%s %s: got %d, want %d", c.method, c.path, w.Code, c.want)
		}
	}
	if diff := cmp.Diff(asked, []string{"r.example:5/a/b:1", "r.example:5/a/b:2"}); diff != "" {
		t.Error(diff)
	}
}

func TestEachHostOfARequestLeadsToTheStore(t *testing.T) {
	conf := string(registriesConf(&Request{
		Dockerfile: []byte("ARG R=ghcr.io\nFROM localhost/a\nCOPY --from=hub:5000/b:1 / /\nFROM \"10.0.0.1:80/c\""),
		Options:    Options{Args: []string{"BASE=my-own.example/d"}},
	}))
	for host := range strings.FieldsSeq("docker.io ghcr.io localhost hub:5000 10.0.0.1:80 my-own.example") {
		if !strings.Contains(conf, fmt.Sprintf("prefix = %q\nlocation = \"%s/%x\"", host, registryAddress, host)) {
			t.Errorf("%s is missing in:\n%s", host, conf)
		}
	}
}
