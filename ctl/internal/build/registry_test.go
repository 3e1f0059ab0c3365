package build

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/opencontainers/go-digest"

	"missingos/ctl/internal/pull"
	"missingos/srv/dc/buildjob"
)

func statusOf(g *registry, method, path, body string) int {
	w := httptest.NewRecorder()
	g.ServeHTTP(w, httptest.NewRequest(method, path, strings.NewReader(body)))
	return w.Code
}

func TestTheRegistryServesTheStore(t *testing.T) {
	const manifest = `{"schemaVersion": 2}`
	d := digest.FromString(manifest)
	var asked []string
	g := newRegistry(pull.Store(t.TempDir()), func(reference string) digest.Digest {
		asked = append(asked, reference)
		return map[string]digest.Digest{"r.example:5/a/b:1": d}[reference]
	})
	const repository, output = "/v2/r.example:5/a/b", "/v2/" + buildjob.Output
	for _, c := range []struct {
		method, path, body string
		want               int
	}{
		{"HEAD", output + "/manifests/" + d.String(), "", http.StatusNotFound},
		{"GET", repository + "/blobs/" + d.String(), "", http.StatusNotFound},
		{"POST", output + "/blobs/uploads/", "", http.StatusAccepted},
		{"PUT", "/upload?digest=" + d.String(), "other content", http.StatusConflict},
		{"PUT", "/upload?digest=sha256:../../index.json", "", http.StatusConflict},
		{"PUT", "/upload?digest=" + d.String(), manifest, http.StatusCreated},
		{"HEAD", output + "/blobs/" + d.String(), "", http.StatusOK},
		{"PUT", output + "/manifests/" + d.String(), manifest, http.StatusCreated},
		{"GET", repository + "/manifests/1", "", http.StatusOK},
		{"HEAD", repository + "/manifests/1", "", http.StatusOK},
		{"GET", repository + "/manifests/" + d.String(), "", http.StatusOK},
		{"GET", repository + "/manifests/2", "", http.StatusNotFound},
	} {
		if got := statusOf(g, c.method, c.path, c.body); got != c.want {
			t.Errorf("%s %s: got %d, want %d", c.method, c.path, got, c.want)
		}
	}
	if g.close() == nil {
		t.Error("no write has failed")
	}
	statusOf(g, "GET", repository+"/manifests/3", "")
	if diff := cmp.Diff(asked, []string{"r.example:5/a/b:1", "r.example:5/a/b:2"}); diff != "" {
		t.Error(diff)
	}
}

func TestEachHostOfARequestLeadsToTheStore(t *testing.T) {
	var asked string
	g := newRegistry(pull.Store(t.TempDir()), func(reference string) digest.Digest { asked = reference; return "" })
	d := digest.FromString("").String()
	for host := range strings.FieldsSeq("docker.io ghcr.io localhost hub:5000 10.0.0.1:80 [::1]:5000 my-own.example") {
		for name, want := range map[string]string{"1": host + "/manifests/a:1", d: host + "/manifests/a@" + d} {
			if statusOf(g, "HEAD", "/v2/"+host+"/manifests/a/manifests/"+name, ""); asked != want {
				t.Errorf("got %s, want %s", asked, want)
			}
		}
	}
}
