package datafs_test

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
)

// linkedTree makes current, a link to releases/v1. Each of the three directories has a file f with its own path.
func linkedTree(t *testing.T, top string) {
	check(t, os.MkdirAll(top+"/releases/v1", 0o755))
	for _, dir := range []string{"/", "/releases/", "/releases/v1/"} {
		write(t, top+dir+"f", dir)
	}
	check(t, os.Symlink("releases/v1", top+"/current"))
}

func TestACloneResolvesItsSourceNameByName(t *testing.T) {
	top := mount(t, datatest.New(t, 1), 1)
	linkedTree(t, top)
	check(t, ctl(top, "snapshot s"))
	for _, from := range []string{"", top + "/", ".dc/snapshots/s/"} {
		for _, source := range []string{"current/", "current/.", "current/../f", "f/", "f/../f"} {
			if err := ctl(top, "clone "+from+source+" copy"); !errors.Is(err, unix.ENOTDIR) {
				t.Fatalf("%s: %v, want ENOTDIR", from+source, err)
			}
		}
		wantErr(t, ctl(top, "clone "+from+"none/../f copy"), unix.ENOENT)
		for _, source := range []string{"releases/", "releases/v1/..", "./releases//."} {
			check(t, ctl(top, "clone "+from+source+" copy"))
			wantContent(t, top+"/copy/f", "/releases/")
			check(t, os.RemoveAll(top+"/copy"))
		}
	}
	check(t, ctl(top+"/releases", "clone ../.dc/snapshots/s/../../../f copy"))
	wantContent(t, top+"/releases/copy", "/")
	wantErr(t, ctl(top, "clone .dc/snapshots copy"), unix.EINVAL)
	wantErr(t, ctl(top, "clone "+top+"/../kv copy"), unix.EXDEV)
}

func TestTheDaemonResolvesPathsAsTheKernelDoes(t *testing.T) {
	top, room := mountRoom(t, datatest.New(t, 1).Client(1), 1)
	linkedTree(t, top)
	for name, target := range map[string]string{
		"up": "current/../f", "absolute": "/dc/data/current/..", "around": "../data/f", "out": "../kv", "loop": "loop",
	} {
		check(t, os.Symlink(target, top+"/"+name))
	}
	ctx := dc.WithPrincipal(t.Context(), dc.System(1))
	for name, want := range map[string]string{
		"current/../f": "/releases/", "up": "/releases/", "absolute/f": "/releases/", "around": "/",
		"out": "", "loop": "", "f/../f": "", "..": "",
	} {
		if got, err := fs.ReadFile(room.Files().FS(ctx), name); string(got) != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
	check(t, room.Files().RemoveTree(ctx, "current/../f"))
	wantListing(t, strings.Join(list(t, top+"/releases"), " "), "v1")
	wantContent(t, top+"/f", "/")
}
