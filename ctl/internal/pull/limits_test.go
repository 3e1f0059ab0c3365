package pull

import (
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/imagestore"
)

// refuse answers in the format of the OCI distribution specification.
func refuse(w http.ResponseWriter, status int, code, message string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"errors": [{"code": %q, "message": %q}]}`, code, message)
	return true
}

func TestRetryAfterIsObeyed(t *testing.T) {
	r := newRegistry(t)
	r.image("1", "amd64", "a")
	var allowed atomic.Pointer[time.Time]
	r.setFault(func(w http.ResponseWriter, _ *http.Request, _ string, _ int) bool {
		if allowed.CompareAndSwap(nil, new(time.Now().Add(time.Second))) {
			w.Header().Set("Retry-After", "1")
			return refuse(w, 429, "TOOMANYREQUESTS", "slow down")
		}
		if time.Now().Before(*allowed.Load()) {
			t.Error("a request came before its time")
		}
		return false
	})
	must(r.pull(Store(t.TempDir()), ":1", Options{}))

	r.setFault(func(w http.ResponseWriter, _ *http.Request, _ string, _ int) bool {
		w.Header().Set("Retry-After", time.Now().Add(6*time.Hour).UTC().Format(http.TimeFormat))
		return refuse(w, 429, "TOOMANYREQUESTS", "pull rate limit")
	})
	_, err := r.pull(Store(t.TempDir()), ":1", Options{})
	wantError(t, err, "pull rate limit")
	wantError(t, err, "try again in 6h")
}

func TestAPullOutlastsARestartOfTheRegistry(t *testing.T) {
	r := newRegistry(t)
	r.image("1", "amd64", "a")
	r.setFault(func(_ http.ResponseWriter, _ *http.Request, name string, nth int) bool {
		if name == "1" && nth <= 3*dc.MaxPullAttempts {
			panic(http.ErrAbortHandler)
		}
		return false
	})
	_, err := r.pull(Store(t.TempDir()), ":1", Options{})
	wantError(t, err, "after 5 attempts") // the person may have mistyped the address
	must(r.pull(Store(t.TempDir()), ":1", Options{Unattended: true}))
}

func TestTheReasonOfARefusalIsShown(t *testing.T) {
	r := newRegistry(t)
	r.setFault(func(w http.ResponseWriter, _ *http.Request, _ string, _ int) bool {
		return refuse(w, 403, "DENIED", "the token has expired\n")
	})
	_, err := r.pull(Store(t.TempDir()), ":1", Options{})
	if wantError(t, err, `the token has expired\n`); !errors.Is(err, ErrDenied) {
		t.Errorf("%v is no denial", err)
	}
}

// Docker Hub counts each GET of a manifest, and no HEAD.
func TestAnUnchangedImageIsNotCountedAgain(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	var counted atomic.Int32
	for _, step := range []struct {
		layer string
		want  int32
	}{{"a", 1}, {"a", 1}, {"b", 2}, {"b", 2}} {
		root := r.image("1", "amd64", step.layer)
		r.setFault(func(w http.ResponseWriter, request *http.Request, name string, _ int) bool {
			if name == "1" {
				w.Header().Set("Docker-Content-Digest", root.Digest.String())
				if request.Method == http.MethodGet {
					counted.Add(1)
				}
			}
			return false
		})
		if img := must(r.pull(s, ":1", Options{})); img.Ref.Digest != root.Digest || counted.Load() != step.want {
			t.Fatalf("%+v: got %s after %d counted requests", step, img.Ref, counted.Load())
		}
	}
}

func TestDockerHubIsAskedForWhatTheMirrorCannotGive(t *testing.T) {
	mirror, hub := newRegistry(t), newRegistry(t)
	pull := func(tag, setting string) error {
		o := Options{
			Architectures: []string{"amd64"}, Mirror: "http://" + mirror.host + setting,
			hub: hub.host, pause: time.Millisecond,
		}
		_, err := Store(t.TempDir()).Pull(t.Context(), must(imagestore.Parse("app:"+tag)), o)
		return err
	}
	mirror.image("popular", "amd64", "a")
	hub.image("rare", "amd64", "b")
	wantError(t, pull("popular", ""), "<nil>")
	wantError(t, pull("rare", "#only"), "does not have it")
	wantError(t, pull("rare", "#onyl"), "is not a URL")
	if len(hub.requests) > 0 {
		t.Errorf("Docker Hub was asked for %v", hub.requests)
	}
	wantError(t, pull("rare", ""), "<nil>")
	mirror.setFault(func(w http.ResponseWriter, _ *http.Request, _ string, _ int) bool {
		return refuse(w, 503, "UNAVAILABLE", "maintenance")
	})
	wantError(t, pull("rare", ""), "<nil>")
	err := pull("none", "")
	wantError(t, err, "maintenance")
	wantError(t, err, "Docker Hub: the registry does not have it")
	mirror.setFault(func(w http.ResponseWriter, _ *http.Request, _ string, _ int) bool {
		return refuse(w, 403, "DENIED", "blocked by policy")
	})
	wantError(t, pull("rare", ""), "blocked by policy")
}

func FuzzParseMirror(f *testing.F) {
	f.Add("\ufeffhttps://mirror.example/hub#only\r\n")
	f.Fuzz(func(t *testing.T, text string) {
		if u, _, err := parseMirror(text); err == nil && u.Host == "" {
			t.Errorf("%q has no host", text)
		}
	})
}
