package image

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/opencontainers/go-digest"
)

func uncompressed(layer []byte) []byte {
	r, _ := gzip.NewReader(bytes.NewReader(layer))
	plain, _ := io.ReadAll(r)
	return plain
}

// saved has two images. A repeated layer is a link, as Docker writes it, and one is compressed, as other tools do.
func saved(second string) fstest.MapFS {
	base, top := uncompressed(archive("a=1", "b=1")), archive(".wh.b", "c=2")
	config := func(command string, layers ...[]byte) string {
		var ids []string
		for _, layer := range layers {
			ids = append(ids, fmt.Sprintf("%q", digest.FromBytes(layer)))
		}
		return fmt.Sprintf(`{"config":{"Cmd":[%q]},"rootfs":{"diff_ids":[%s]}}`, command, strings.Join(ids, ","))
	}
	return fstest.MapFS{"i.tar": {Data: archive(
		`manifest.json=[{"Config":"1.json","RepoTags":["app:1"],"Layers":["x/layer.tar"]},`+
			`{"Config":"2.json","RepoTags":["user/app:2"],"Layers":["y/layer.tar","`+second+`"]}]`,
		"1.json="+config("one", base), "2.json="+config("two", base, uncompressed(top)),
		"x/layer.tar="+string(base), "y/layer.tar->../x/layer.tar", "z.tar.gz="+string(top),
	)}}
}

func TestArchivesOfDockerSave(t *testing.T) {
	for _, c := range []struct{ second, name, want string }{
		{"z.tar.gz", "i.tar", "[a=1 b=1] [one] the image has several tags"},
		{"z.tar.gz", "i.tar:2", "[a=1 c=2] [two]"},
		{"z.tar.gz", "i.tar:docker.io/user/app:2", "[a=1 c=2] [two]"},
		{"z.tar.gz", "i.tar:app:2", "its tags are [app:1 user/app:2]"},
		{"x/layer.tar", "i.tar:2", "does not have the digest"},
		{"../z.tar.gz", "i.tar:2", errNoTags.Error()},
	} {
		img, err := NewStore(t.TempDir()).Get(t.Context(), saved(c.second), c.name, 0)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintln(files(os.DirFS(img.Root)), img.Config.Cmd, img.Note)
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func FuzzSavedImages(f *testing.F) {
	f.Add(`[{"Config":"c.json","RepoTags":["a:1"],"Layers":["./x/layer.tar"]}]`)
	f.Fuzz(func(t *testing.T, text string) {
		for _, s := range savedImages(fstest.MapFS{"manifest.json": {Data: []byte(text)}}, ".") {
			for _, name := range s.files() {
				if s.has(name); strings.HasPrefix(name, "/") || strings.HasPrefix(name, "../") {
					t.Errorf("%q is outside the archive", name)
				}
			}
		}
	})
}
