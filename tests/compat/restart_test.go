package compat

import (
	"encoding/json"
	"flag"
	"fmt"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// unreleased is the recording of the types that no release has yet.
const unreleased = "testdata/restart-next.json"

var recordSource = flag.String("source", "", "the source tree whose restart state is to be recorded")

// renamedTypes has today's name of each recorded type that was renamed or moved.
var renamedTypes = map[string]string{
	"fs/datafs.savedDir":          "fs/datafs/internal/listing.SavedDir",
	"fs/datafs.savedOpener":       "fs/datafs/internal/request.SavedOpener",
	"fs/datafs.savedSnapshotFile": "fs/datafs/internal/snapshots.savedFile",
	"fs/datafs.savedSnapshotNode": "fs/datafs/internal/snapshots.savedNode",
	"fs/datafs.savedSnapshots":    "fs/datafs/internal/snapshots.Saved",
	"fs/datafs.savedWatch":        "fs/datafs/internal/control.savedWatch",
	"fs/datafs.savedAttempt":      "fs/datafs/internal/losses.SavedAttempt",
	"fs/datafs.savedFence":        "fs/datafs/internal/losses.SavedFence",
	"fs/datafs.savedLoss":         "fs/datafs/internal/losses.savedLoss",
	"fs/datafs.savedLosses":       "fs/datafs/internal/losses.savedLosses",
}

func TestWhatADaemonLeavesDecodesWithoutLoss(t *testing.T) {
	t.Parallel()
	today := restartTypes(t, "../..")
	unrecorded := maps.Clone(today)
	for file, values := range restartRecordings(t) {
		for name, value := range values {
			delete(unrecorded, name)
			if today[name] == nil {
				t.Errorf("%s: %s is gone; if it has another name now, add that to renamedTypes", file, name)
			} else if err := decodesWhole(value, today[name]); err != nil {
				t.Errorf("%s: %s: %v", file, name, err)
			}
		}
	}
	for name := range unrecorded {
		t.Errorf("%s has no recorded value; run make gen", name)
	}
}

// restartRecordings returns the recorded values by file, and by today's name of their type.
func restartRecordings(t *testing.T) map[string]map[string]json.RawMessage {
	files, err := filepath.Glob("testdata/restart-*.json")
	must(t, err)
	all := map[string]map[string]json.RawMessage{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		must(t, err)
		var values map[string]json.RawMessage
		must(t, json.Unmarshal(text, &values))
		for old, name := range renamedTypes {
			if value, ok := values[old]; ok {
				values[name] = value
				delete(values, old)
			}
		}
		all[file] = values
	}
	return all
}

// TestRecordRestartState is the generator that `make restart-fixture` runs, and `make gen` for the release "next".
func TestRecordRestartState(t *testing.T) {
	if *recordSource == "" {
		t.Skip("a generator: run it with make restart-fixture")
	}
	found, target := restartTypes(t, *recordSource), "testdata/restart-"+*recordRelease+".json"
	for file, values := range restartRecordings(t) {
		if target == unreleased && file != unreleased {
			maps.DeleteFunc(found, func(name string, _ types.Type) bool { return values[name] != nil })
		}
	}
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(found)) {
		value, err := json.Marshal(sample(found[name]).Interface())
		must(t, err)
		lines = append(lines, fmt.Sprintf("\n%q: %s", name, value))
	}
	must(t, os.WriteFile(target, []byte("{"+strings.Join(lines, ",")+"\n}\n"), 0o644))
}

func TestALossInDecodingIsFound(t *testing.T) {
	const released = "struct{ Fence uint32; Name []byte; ID [2]byte; Locks map[int][]*struct{ Owner string } }"
	parse := func(source string) types.Type {
		v, err := types.Eval(token.NewFileSet(), nil, token.NoPos, source)
		must(t, err)
		return v.Type
	}
	recorded, err := json.Marshal(sample(parse(released)).Interface())
	must(t, err)
	for _, c := range []struct {
		old, now string
		whole    bool
	}{
		{"Owner", "Owner, Added", true},
		{"uint32", "uint64", true},
		{"Fence uint32", "Token uint32 `json:\"Fence\"`", true},
		{"Fence", "Token", false},
		{"Fence", "fence", false},
		{"Owner", "Holder", false},
		{"uint32", "int32", false},
		{"uint32", "uint32 `json:\"-\"`", false},
		{"[]byte", "string", false},
		{"string", "[]byte", false},
		{"[2]", "[1]", false},
	} {
		if err := decodesWhole(recorded, parse(strings.Replace(released, c.old, c.now, 1))); (err == nil) != c.whole {
			t.Errorf("%s becomes %s: got %v, want whole = %v", c.old, c.now, err, c.whole)
		}
	}
}
