package datafs_test

import (
	"errors"
	"io/fs"
	"os"
	"testing"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
)

func TestTheDaemonChecksModesOfCachedFilesForAUser(t *testing.T) {
	c := datatest.New(t, 3, datatest.LongLeases())
	dir, room := mountRoom(t, c.Client(1), 1)
	check(t, os.Mkdir(dir+"/private", 0o700))
	for name, mode := range map[string]os.FileMode{"public": 0o644, "secret": 0o600, "private/file": 0o644} {
		check(t, os.WriteFile(dir+"/"+name, []byte("text"), mode))
	}
	asDaemon := room.Files().FS(dc.WithPrincipal(t.Context(), dc.System(1)))
	asUser := room.Files().FS(dc.WithPrincipal(t.Context(), dc.Principal{UID: 61001, GID: 61001, Node: 1}))
	for name, want := range map[string]error{
		"public": nil, "secret": dc.Denied, "private/file": dc.Denied, "private/none": dc.Denied,
	} {
		for range 3 {
			_, _ = fs.ReadFile(asDaemon, name) // fills the cache
			if _, err := fs.ReadFile(asUser, name); !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", name, err, want)
			}
		}
	}
}
