package storage

import (
	"runtime/debug"

	"missingos/srv/dc"
)

// testedVersions are the libraries on whose internals index.go, merge.go and iterator.go rely. With another version
// those checks could stop working unnoticed, and damage would lose rows. Change a version here only when the tests of
// this package pass with it.
var testedVersions = map[string]string{
	"github.com/dgraph-io/badger/v4": "v4.9.6",
	"google.golang.org/protobuf":     "v1.36.12",
}

// errUntested keeps a build with other versions from opening a shard.
var errUntested = func() error {
	info, _ := debug.ReadBuildInfo()
	return checkVersions(info)
}()

// checkVersions accepts a nil info, and one without dependencies, as test binaries may have.
func checkVersions(info *debug.BuildInfo) error {
	if info == nil {
		return nil
	}
	for _, m := range info.Deps {
		want, relied := testedVersions[m.Path]
		got := m.Version
		if m.Replace != nil {
			got = m.Replace.Path + " " + m.Replace.Version
		}
		if relied && got != want {
			return dc.Errorf(dc.Unsupported, "storage.open", "", "this program was built with %s %s, but its checks "+
				"for damaged files are tested only with %s; build it with the go.mod of its release", m.Path, got, want)
		}
	}
	return nil
}
