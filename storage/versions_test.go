package storage

import (
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

func TestOtherVersionsOfBadgerAndProtobufAreRefused(t *testing.T) {
	goMod, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for path, version := range testedVersions {
		if !strings.Contains(string(goMod), path+" "+version+"\n") {
			t.Errorf("go.mod does not have %s %s; update testedVersions if the other tests pass", path, version)
		}
		for module, accepted := range map[debug.Module]bool{
			{Path: path, Version: version}:                                          true,
			{Path: path, Version: "v9.0.0"}:                                         false,
			{Path: path, Version: version, Replace: &debug.Module{Path: "../copy"}}: false,
		} {
			if err := checkVersions(&debug.BuildInfo{Deps: []*debug.Module{&module}}); (err == nil) != accepted {
				t.Errorf("%+v: got %v", module, err)
			}
		}
	}
}
