package pull

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc"
)

func (s Store) hasLayer(text string) bool {
	content, _ := os.ReadFile(s.blob(digest.FromString(text)))
	return string(content) == text
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v, want %s", err, text)
	}
}

func TestOnlyTheArchitecturesOfTheClusterArePulled(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	index := manifest{SchemaVersion: 2, Manifests: []oci.Descriptor{
		r.image("a", "s390x", "s"), r.image("b", "arm64", "shared", "r"), r.image("c", "amd64", "shared", "a"),
	}}
	root := r.put(oci.MediaTypeImageIndex, must(json.Marshal(index)), "1")
	var done, total int64
	img := must(r.pull(s, ":1", Options{Progress: func(d, all int64) { done, total = d, all }}))
	if img.Ref.Digest != root.Digest || img.Config.Cmd[0] != "amd64" || done != 7 || total != 7 || r.asked("r") > 0 {
		t.Errorf("got %+v after %d of %d bytes", img, done, total)
	}
	img = must(r.pull(s, ":1", Options{Policy: IfMissing, Architectures: []string{"amd64", "arm64", "riscv64"}}))
	if fmt.Sprint(img.Lacks) != "[riscv64]" || !s.hasLayer("r") || r.asked("shared") != 1 || r.asked("s") > 0 {
		t.Errorf("got %+v after the requests %v", img, r.requests)
	}
	_, err := r.pull(s, ":a", Options{})
	wantError(t, err, `no image for linux/amd64; it has "linux/s390x"`)
}

func TestPoliciesSayWhenTheRegistryIsAsked(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	first := r.image("1", "amd64", "one")
	_, err := r.pull(s, ":1", Options{Policy: Never})
	wantError(t, err, "has not been pulled")
	must(r.pull(s, ":1", Options{Policy: IfMissing}))
	second := r.image("1", "amd64", "two")
	for _, step := range []struct {
		suffix string
		policy Policy
		want   oci.Descriptor
	}{
		{":1", IfMissing, first},
		{":1", Always, second},
		{":1", Never, second},
		{":1@" + first.Digest.String(), Never, first},
	} {
		if img := must(r.pull(s, step.suffix, Options{Policy: step.policy})); img.Ref.Digest != step.want.Digest {
			t.Errorf("%v: got %s", step, img.Ref)
		}
	}
}

func TestConcurrentPullsFetchEachLayerOnceAndKeepAllTags(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	var pulls sync.WaitGroup
	for i := range 8 {
		r.image(fmt.Sprint(i), "amd64", "shared", fmt.Sprint("layer ", i/2))
		pulls.Go(func() {
			if _, err := r.pull(s, fmt.Sprint(":", i), Options{}); err != nil {
				t.Error(err)
			}
		})
	}
	pulls.Wait()
	if n := len(must(s.List(nil))); n != 8 || r.asked("shared") != 1 || r.asked("layer 3") != 1 {
		t.Errorf("%d entries after the requests %v", n, r.requests)
	}
}

func TestFaultsOfTheRegistry(t *testing.T) {
	const layer = "0123456789"
	cut := func(w http.ResponseWriter, ranges bool) {
		if w.Header().Set("Content-Length", "10"); ranges {
			w.Header().Set("Accept-Ranges", "bytes")
		}
		fmt.Fprint(w, layer[:4])
	}
	for name, c := range map[string]struct {
		times  int
		answer http.HandlerFunc
		want   string
	}{
		"busy":       {4, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(429) }, "<nil>"},
		"down":       {100, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) }, "after 16 attempts"},
		"denied":     {1, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(403) }, "denies access"},
		"cut":        {1, func(w http.ResponseWriter, _ *http.Request) { cut(w, true) }, "<nil>"},
		"cut twice":  {2, func(w http.ResponseWriter, _ *http.Request) { cut(w, false) }, "<nil>"},
		"always cut": {100, func(w http.ResponseWriter, _ *http.Request) { cut(w, false) }, "after 16 attempts"},
		"forged":     {1, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "9876543210") }, "that digest"},
	} {
		t.Run(name, func(t *testing.T) {
			r, s := newRegistry(t), Store(t.TempDir())
			r.image("1", "amd64", layer)
			r.setFault(func(w http.ResponseWriter, request *http.Request, name string, nth int) bool {
				faulty := name == digest.FromString(layer).String() && nth <= c.times
				if faulty {
					c.answer(w, request)
				}
				return faulty
			})
			_, err := r.pull(s, ":1", Options{})
			wantError(t, err, c.want)
			if whole := err == nil; s.hasLayer(layer) != whole || (len(must(s.List(nil))) == 1) != whole {
				t.Errorf("after %v the store has %v", err, must(s.List(nil)))
			}
		})
	}
}

func TestASilentRegistryDoesNotHangAPull(t *testing.T) {
	r := newRegistry(t)
	r.setFault(func(_ http.ResponseWriter, request *http.Request, _ string, _ int) bool {
		<-request.Context().Done()
		return true
	})
	_, err := r.pull(Store(t.TempDir()), ":1", Options{PlainHTTP: true, stall: 20 * time.Millisecond})
	wantError(t, err, "has sent nothing")
}

func TestAManifestMustHaveTheDigestThatWasAskedFor(t *testing.T) {
	r, asked := newRegistry(t), digest.FromString("another")
	r.image(asked.String(), "amd64", "a")
	_, err := r.pull(Store(t.TempDir()), "@"+asked.String(), Options{})
	wantError(t, err, "digest")
}

func TestAnInterruptedPullLeavesNoImageAndCanBeRepeated(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	r.image("1", "amd64", "layer")
	ctx, interrupt := context.WithCancel(t.Context())
	r.setFault(func(_ http.ResponseWriter, request *http.Request, name string, nth int) bool {
		if name != digest.FromString("layer").String() || nth > 1 {
			return false
		}
		interrupt()
		<-request.Context().Done()
		return true
	})
	_, err := s.Pull(ctx, r.ref(":1"), Options{Architectures: []string{"amd64"}})
	if !errors.Is(err, context.Canceled) || len(must(s.List(nil))) > 0 {
		t.Errorf("got %v and %v", err, must(s.List(nil)))
	}
	must(0, os.WriteFile(s.path(partialDir, digest.FromString("layer").Encoded()), []byte("left by a kill"), 0o600))
	if must(r.pull(s, ":1", Options{})); !s.hasLayer("layer") {
		t.Error("the layer is wrong")
	}
}

func TestCredentialsComeFromAHelper(t *testing.T) {
	r, dir := newRegistry(t), t.TempDir()
	r.image("1", "amd64", "a")
	r.setFault(func(w http.ResponseWriter, request *http.Request, _ string, _ int) bool {
		if _, password, _ := request.BasicAuth(); password == "right" {
			return false
		}
		w.Header().Set("WWW-Authenticate", "Basic realm=test")
		w.WriteHeader(http.StatusUnauthorized)
		return true
	})
	o := Options{Credentials: filepath.Join(dir, "config.json")}
	if _, err := r.pull(Store(dir), ":1", o); !errors.Is(err, ErrDenied) {
		t.Errorf("without the file: %v", err)
	}
	helper := "#!/bin/sh\necho '{\"Username\": \"u\", \"Secret\": \"right\"}'\n"
	must(0, os.WriteFile(filepath.Join(dir, "docker-credential-test"), []byte(helper), 0o700))
	must(0, os.WriteFile(o.Credentials, []byte(`{"credsStore": "test"}`), 0o600))
	t.Setenv("PATH", dir)
	must(r.pull(Store(dir), ":1", o))
}

func TestRemovalKeepsWhatOthersNeed(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	images := map[string]*Image{}
	for _, tag := range []string{"unused", "used", "late", "other"} {
		r.image(tag, "amd64", "shared", tag)
		images[tag] = must(r.pull(s, ":"+tag, Options{}))
	}
	uses := []Use{{"a", images["used"].Ref}}
	done := must(s.Remove(t.Context(), func(e Entry) bool { return e.Ref.Tag != "other" }, func() ([]Use, error) {
		now := uses
		uses = append(uses, Use{"b", images["late"].Ref}) // it is submitted during the removal
		return now, nil
	}))
	if len(done.Removed) != 1 || len(done.InUse) != 2 || done.FreedBytes == 0 || s.hasLayer("unused") {
		t.Errorf("got %+v", done)
	}
	for _, tag := range []string{"used", "late", "other"} {
		must(r.pull(s, ":"+tag, Options{Policy: Never}))
	}
	unknown := func() ([]Use, error) { return nil, os.ErrClosed }
	_, err := s.Remove(t.Context(), func(Entry) bool { return true }, unknown)
	if err == nil || len(must(s.List(nil))) != 3 {
		t.Errorf("without the list of uses: %v, %v", err, must(s.List(nil)))
	}
}

func TestReplacedImagesAreCollectedAfterADayUnlessTheyAreUsed(t *testing.T) {
	r, s := newRegistry(t), Store(t.TempDir())
	var last *Image
	var uses []Use
	for _, layer := range []string{"used", "old", "new"} {
		r.image("1", "amd64", layer)
		if last = must(r.pull(s, ":1", Options{})); uses == nil {
			uses = []Use{{"a", last.Ref}}
		}
	}
	for _, after := range []time.Duration{0, dc.ReplacedImageAge + time.Hour} {
		must(0, s.Collect(t.Context(), time.Now().Add(after), func() ([]Use, error) { return uses, nil }))
		if s.hasLayer("old") != (after == 0) || !s.hasLayer("used") || !s.hasLayer("new") {
			t.Errorf("after %v: %v", after, must(s.List(nil)))
		}
	}
}

func FuzzManifest(f *testing.F) {
	f.Add(fmt.Appendf(nil, `{"schemaVersion":2,"config":{"digest":%q},"layers":[{"digest":"sha256:../x"}]}`,
		digest.FromString("")))
	f.Fuzz(func(t *testing.T, text []byte) {
		m, err := parseManifest(text)
		if err != nil {
			return
		}
		for _, d := range append(m.blobs(), m.Manifests...) {
			if name := Store("/s").blob(d.Digest); filepath.Dir(filepath.Dir(name)) != "/s/blobs" {
				t.Errorf("%q leads to %s", d.Digest, name)
			}
		}
	})
}
