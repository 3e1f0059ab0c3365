package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"missingos/srv/dc"
)

func TestARestoreRemovesOnlyWhatAnEarlierOneMade(t *testing.T) {
	const restoreMark, stagingDir = "RESTORING", "restoring.tmp" // as earlier releases leave them
	for _, c := range []struct {
		name, mark string
		files      []string
		refused    bool
	}{
		{"killed while it was staging", "", []string{stagingDir + "/node.json"}, false},
		{
			"killed while it moved its entries", "groups\nnode.json",
			[]string{stagingDir + "/node.json", "groups/g1"},
			false,
		},
		{"killed before it removed its mark", "groups\nnode.json", []string{"node.json", "groups/g1"}, false},
		{"a file was added", "", []string{stagingDir + "/node.json", "groups/g1"}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			err := os.WriteFile(filepath.Join(dir, restoreMark), []byte(c.mark), 0o600)
			for _, name := range append(c.files, "lost+found/1", "dc/mine") {
				path := filepath.Join(dir, name)
				err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600))
			}
			if err != nil {
				t.Fatal(err)
			}
			if _, err := lockDir(dir); !errors.Is(err, dc.Invalid) {
				t.Errorf("opening the directory: got %v, want a refusal", err)
			}
			want, _ := filepath.Glob(filepath.Join(dir, "*"))
			r, err := Setup{Dir: dir, Mount: filepath.Join(dir, "dc")}.BeginRestore()
			if errors.Is(err, dc.NotEmpty) != c.refused {
				t.Fatalf("got %v, want a refusal: %t", err, c.refused)
			}
			if !c.refused {
				if err := errors.Join(err, r.Close()); err != nil {
					t.Fatal(err)
				}
				want = []string{filepath.Join(dir, "dc"), filepath.Join(dir, "lost+found")}
			}
			if got, _ := filepath.Glob(filepath.Join(dir, "*")); !slices.Equal(got, want) {
				t.Errorf("the directory has %v, want %v", got, want)
			}
		})
	}
}
