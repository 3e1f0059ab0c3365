package imagestore

import (
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

var one, two = digest.FromString("1"), digest.FromString("2")

func TestNamesMeanWhatTheyMeanToDocker(t *testing.T) {
	for text, want := range map[string]string{
		"postgres:17":                 "docker.io/library/postgres:17",
		"user/app":                    "docker.io/user/app:latest",
		"index.docker.io/redis":       "docker.io/library/redis:latest",
		"localhost/app":               "localhost/app:latest",
		"[::1]:5000/a/b:v1":           "[::1]:5000/a/b:v1",
		"r.example/a@" + one.String(): "r.example/a@" + one.String(),
		"a:1@" + one.String():         "docker.io/library/a:1@" + one.String(),
		"App":                         "",
		"a@sha256:12":                 "",
		"../a":                        "",
		"https://r.example/a":         "",
	} {
		if r, err := Parse(text); r.String() != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", text, r, err, want)
		}
	}
}

func TestPinFindsTagsAndDigestsOfTheSameRepository(t *testing.T) {
	index := &oci.Index{Manifests: []oci.Descriptor{
		{Digest: one, Annotations: map[string]string{oci.AnnotationRefName: "r.example/a@" + one.String()}},
		{Digest: two, Annotations: map[string]string{oci.AnnotationRefName: "r.example/a:latest"}},
		{Digest: "../x", Annotations: map[string]string{oci.AnnotationRefName: "r.example/a:bad"}},
	}}
	for text, want := range map[string]digest.Digest{
		"r.example/a": two, "r.example/a:latest@" + one.String(): one, "r.example/a@" + two.String(): two,
		"r.example/a:1": "", "r.example/a:bad": "", "r.example/b@" + one.String(): "",
	} {
		r, _ := Parse(text)
		if got, found := r.Pin(index); found != (want != "") || found && got.Digest != want {
			t.Errorf("%s: got %s, %t; want %q", text, got, found, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("postgres:17")
	f.Add("127.0.0.1:5000/a/b:c@" + one.String())
	f.Fuzz(func(t *testing.T, text string) {
		r, err := Parse(text)
		if err != nil {
			return
		}
		if again, err := Parse(r.String()); again != r || err != nil || strings.ContainsAny(r.String(), " \n$\"") {
			t.Errorf("%q is %q, which is read as %q, %v", text, r, again, err)
		}
	})
}
