package image

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

func TestWhiteoutsHideLowerLayersOnly(t *testing.T) {
	lower := archive("f=1", "d/old=1", "d/sub/old=1", "e/x=1")
	for upper, want := range map[string]string{
		"f=2 .wh.f":                    "d/old=1 d/sub/old=1 e/x=1 f=2",
		".wh.f f=2":                    "d/old=1 d/sub/old=1 e/x=1 f=2",
		"d/sub/new=2 .wh.d":            "d/sub/new=2 e/x=1 f=1",
		".wh.d d/sub/new=2":            "d/sub/new=2 e/x=1 f=1",
		"d/sub/new=2 d/.wh..wh..opq":   "d/sub/new=2 e/x=1 f=1",
		"n=2 .wh..wh..opq":             "n=2",
		"d=2 d/.wh.old":                "d=2 e/x=1 f=1",
		"d->e d/.wh.x d/.wh..wh..opq":  "e/x=1 f=1",
		".wh.none none/.wh.either f=2": "d/old=1 d/sub/old=1 e/x=1 f=2",
	} {
		img, err := NewStore(t.TempDir()).Get(t.Context(), layout(lower, archive(strings.Fields(upper)...)), "i", 0)
		if err != nil {
			t.Fatal(upper, err)
		}
		if got := strings.Join(files(os.DirFS(img.Root)), " "); got != want {
			t.Errorf("%s: got %s, want %s", upper, got, want)
		}
	}
}

// A builder makes a layout, called i, whose images differ in their commands.
type builder struct{ fstest.MapFS }

// put stores a blob, and gives its descriptor with more fields.
func (b builder) put(text, fields string) string {
	b.MapFS["i/blobs/sha256/"+digest.FromString(text).Encoded()] = &fstest.MapFile{Data: []byte(text)}
	return fmt.Sprintf(`{"digest":%q%s}`, digest.FromString(text), fields)
}

func (b builder) image(command, arch, fields string) string {
	config := b.put(fmt.Sprintf(`{"os":"linux","architecture":%q,"config":{"Cmd":[%q]}}`, arch, command), "")
	return b.put(`{"config":`+config+`}`, fields)
}

func index(entries ...string) string { return `{"manifests":[` + strings.Join(entries, ",") + `]}` }

func tag(name string) string {
	return fmt.Sprintf(`,"annotations":{%q:%q}`, oci.AnnotationRefName, name)
}

func platform(arch, variant string) string {
	return fmt.Sprintf(`,"platform":{"os":"linux","architecture":%q,"variant":%q}`, arch, variant)
}

func TestTagAndPlatformChooseTheImage(t *testing.T) {
	const here, foreign = runtime.GOARCH, "s390x"
	b := builder{fstest.MapFS{"i/oci-layout": {}, "root/f": {}}}
	one, two := b.image("one", here, tag("v1")), b.image("two", here, tag("example.org/app:v2"))
	nested := b.put(index(
		b.put(index(b.image("foreign", foreign, platform(foreign, ""))), ""),
		b.image("unlabelled", foreign, ""),
		b.image("too new", here, platform(here, "v99")),
		b.image("attestation", "unknown", platform("unknown", "")),
		b.put(index(b.image("nested", here, platform(here, ""))), ""),
	), tag("latest"))
	all := index(one, two, nested, b.image("foreign", foreign, tag("big")))
	store := NewStore(t.TempDir())
	for i, tt := range []struct{ index, name, want string }{
		{all, "i", "[nested]"},
		{all, "i:v1", "[one]"},
		{all, "i:v2", "[two]"},
		{all, "i:example.org/app:v2", "[two]"},
		{all, "i@" + strings.Split(two, `"`)[3], "[two]"},
		{all, "i:v3", "its tags are [v1 example.org/app:v2 latest big]"},
		{all, "i:big", "only for linux/s390x"},
		{all, "root:v1", "only an OCI layout has tags"},
		{index(one, two), "i", "[one]the image has several tags"},
	} {
		b.MapFS["i/index.json"] = &fstest.MapFile{Data: []byte(tt.index)}
		for range 2 { // the second time it is unpacked already
			img, err := store.Get(t.Context(), b, tt.name, 0)
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprint(img.Config.Cmd) + img.Note
			}
			if !strings.Contains(got, tt.want) {
				t.Errorf("%d, %s: got %s, want %s", i, tt.name, got, tt.want)
			}
		}
	}
}

func TestEntriesThatAreNoImagesArePassedOver(t *testing.T) {
	b := builder{fstest.MapFS{"i/oci-layout": {}}}
	others := []string{
		b.put("not JSON", `,"mediaType":"application/xml"`),
		b.put(`{"config":`+b.put(`{}`, `,"mediaType":"application/vnd.cncf.helm.config.v1+json"`)+`}`, ""),
		b.put(`{"config":`+b.put(`{}`, `,"mediaType":"`+oci.MediaTypeImageConfig+`"`)+`,"layers":[`+
			b.put(`{}`, `,"mediaType":"application/vnd.dev.cosign.simplesigning.v1+json"`)+`]}`, ""),
	}
	b.MapFS["i/index.json"] = &fstest.MapFile{Data: []byte(index(others...))}
	if _, err := choose(b, "i", ""); err == nil || !strings.Contains(err.Error(), "helm") {
		t.Errorf("without an image: %v", err)
	}
	image := b.image("image", runtime.GOARCH, `,"mediaType":"`+oci.MediaTypeImageManifest+`"`)
	b.MapFS["i/index.json"].Data = []byte(index(append(others, image)...))
	if c, err := choose(b, "i", ""); err != nil || fmt.Sprint(c.config.Cmd) != "[image]" {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestAnEditedManifestOrConfigIsRefused(t *testing.T) {
	b := builder{fstest.MapFS{"i/oci-layout": {}}}
	image := b.image("image", runtime.GOARCH, "")
	b.MapFS["i/index.json"] = &fstest.MapFile{Data: []byte(index(image))}
	for name, f := range b.MapFS {
		if !strings.Contains(name, "blobs") {
			continue
		}
		f.Data = append(f.Data, ' ')
		if _, err := choose(b, "i", strings.Split(image, `"`)[3]); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: got %v", name, err)
		}
		f.Data = f.Data[:len(f.Data)-1]
	}
}

func TestUserIsLookedUpInTheImage(t *testing.T) {
	from := layout(archive("etc/passwd->/accounts", "accounts=app:x:70:71::/srv:/bin/sh\n", "etc/group=web:x:80:app\n"))
	img, err := NewStore(t.TempDir()).Get(t.Context(), from, "i", 0)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]*User{
		"app": {70, 71, []uint32{80}, "app", "/srv"}, "70": {70, 71, []uint32{80}, "app", "/srv"},
		"app:web": {70, 80, nil, "app", "/srv"}, "5:6": {UID: 5, GID: 6}, "5": {UID: 5}, "daemon": nil, "app:none": nil,
	} {
		img.Config.User = name
		got, err := img.User()
		if diff := cmp.Diff(got, want); diff != "" || (err != nil) != (want == nil) {
			t.Errorf("%s: %v %s", name, err, diff)
		}
	}
}
