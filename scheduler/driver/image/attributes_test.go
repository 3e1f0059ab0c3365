package image

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"missingos/srv/dc"
)

func tarOf(t *testing.T, headers ...tar.Header) fstest.MapFS {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range headers {
		h.ModTime = time.Unix(1e9, 0)
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
	}
	w.Close()
	return fstest.MapFS{"i": {Data: b.Bytes()}}
}

func TestLayersKeepAttributesThatGiveNoPowerOverTheHost(t *testing.T) {
	from := tarOf(t,
		tar.Header{Name: "d", Typeflag: tar.TypeDir, Mode: 0o2777},
		tar.Header{Name: "d/pipe", Typeflag: tar.TypeFifo, Mode: 0o620},
		tar.Header{Name: "d/su", Mode: 0o4755})
	for rootID, su := range map[uint32]fs.FileMode{0: 0, dc.ContainedRoot: 0, dc.FirstImageID: fs.ModeSetuid} {
		if rootID != 0 && os.Geteuid() != 0 {
			continue
		}
		img, err := NewStore(t.TempDir()).GetMapped(t.Context(), from, "i", 0, rootID)
		if err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]fs.FileMode{
			"/d": fs.ModeDir | fs.ModeSetgid | 0o777, "/d/pipe": fs.ModeNamedPipe | 0o620, "/d/su": su | 0o755,
		} {
			if info, err := os.Lstat(img.Root + name); err != nil {
				t.Error(err)
			} else if info.Mode() != want || info.ModTime().Unix() != 1e9 {
				t.Errorf("root %d: %s has %v and %v, want %v", rootID, name, info.Mode(), info.ModTime(), want)
			}
		}
	}
}

func TestANamedPipeDoesNotBlockTheNode(t *testing.T) {
	pipe := func(name string) tar.Header { return tar.Header{Name: name, Typeflag: tar.TypeFifo, Mode: 0o644} }
	for want, from := range map[string]fstest.MapFS{
		"index.json: is a named pipe": tarOf(t, tar.Header{Name: "oci-layout"}, pipe("index.json")),
		"passwd is a named pipe":      tarOf(t, pipe("manifest.json"), pipe("etc/passwd")),
	} {
		if _, err := NewStore(t.TempDir()).Get(t.Context(), from, "i", 0); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
