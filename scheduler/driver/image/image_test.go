package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/opencontainers/go-digest"
)

// archive makes a tar.gz of NAME=CONTENT, NAME->SYMLINK and NAME=>LINK.
func archive(entries ...string) []byte {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	w := tar.NewWriter(z)
	for _, e := range entries {
		name, content, _ := strings.Cut(e, "=")
		h := &tar.Header{Name: name, Mode: 0o4755, Size: int64(len(content))}
		for arrow, kind := range map[string]byte{"->": tar.TypeSymlink, "=>": tar.TypeLink} {
			if name, target, ok := strings.Cut(e, arrow); ok && len(content) < 100 {
				h = &tar.Header{Name: name, Linkname: target, Typeflag: kind}
			}
		}
		_ = w.WriteHeader(h)
		_, _ = io.WriteString(w, content[:h.Size])
	}
	w.Close()
	z.Close()
	return b.Bytes()
}

func layout(layers ...[]byte) fstest.MapFS {
	from := fstest.MapFS{"i/oci-layout": {}}
	put := func(data []byte) string {
		from["i/blobs/sha256/"+digest.FromBytes(data).Encoded()] = &fstest.MapFile{Data: data}
		return fmt.Sprintf(`{"digest":%q}`, digest.FromBytes(data))
	}
	var list []string
	for _, l := range layers {
		list = append(list, put(l))
	}
	manifest := put(fmt.Appendf(nil, `{"config":%s,"layers":[%s]}`, put([]byte(`{"config":{"Cmd":["run"]}}`)), strings.Join(list, ",")))
	from["i/index.json"] = &fstest.MapFile{Data: []byte(`{"manifests":[{"platform":{"os":"plan9"}},` + manifest + `]}`)}
	return from
}

func files(from fs.FS) (all []string) {
	_ = fs.WalkDir(from, ".", func(name string, e fs.DirEntry, _ error) error {
		if info, _ := e.Info(); info.Mode()&^fs.ModePerm == 0 { // nor set-id
			text, _ := fs.ReadFile(from, name)
			all = append(all, name+"="+string(text))
		}
		return nil
	})
	return all
}

func TestLayersOfALayoutAndOfItsTar(t *testing.T) {
	from := layout(archive("a=1", "b=1", "d/old=1", "lib->/usr/lib"), archive("a=2", ".wh.b", "d/new=2", "d/.wh..wh..opq", "lib/x=2", "h=>a"))
	inner, _ := fs.Sub(from, "i")
	from["i.tar"] = &fstest.MapFile{Data: archive(files(inner)...)}
	for _, name := range []string{"i", "i.tar"} {
		img, err := NewStore(t.TempDir()).Get(t.Context(), from, name, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(files(os.DirFS(img.Root)), img.Config.Cmd); got != "[a=2 d/new=2 h=2 usr/lib/x=2] [run]" {
			t.Error(name, got)
		}
	}
}

func TestNothingOutsideIsReached(t *testing.T) {
	out := t.TempDir()
	if err := os.WriteFile(out+"/f", []byte("safe"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, entries := range [][]string{
		{strings.Repeat("../", 20) + out + "/f=x"}, {"l->" + out, "l/f=x"}, {"l->" + out + "/f", "l=x"}, {"l->" + out, "l/.wh.f"}, {"l->" + out, "l/.wh..wh..opq"}, {"l->" + out, "h=>l/f"},
	} {
		img, err := NewStore(t.TempDir()).Get(t.Context(), layout(archive(entries...)), "i", 0)
		if fmt.Sprint(files(os.DirFS(out))) != "[f=safe]" || err == nil && slices.Contains(files(os.DirFS(img.Root)), "h=safe") {
			t.Fatal(entries)
		}
	}
}

func TestRefusals(t *testing.T) {
	forged := layout(archive("a=1"))
	forged["i/blobs/sha256/"+digest.FromBytes(archive("a=1")).Encoded()].Data = archive("a=2")
	for want, from := range map[string]fstest.MapFS{
		"that digest": forged, "too long": layout(archive(strings.Repeat("a/", 5000) + "b=1")), "read as a tar": {"i": {Data: []byte("no")}}, "not exist": {},
	} {
		dir := t.TempDir()
		if _, err := NewStore(dir).Get(t.Context(), from, "i", 0); !strings.Contains(fmt.Sprint(err), want) || len(files(os.DirFS(dir))) > 0 {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
