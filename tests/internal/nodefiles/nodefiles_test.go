package nodefiles

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestFilesWithoutADeclarationAreFound(t *testing.T) {
	patterns, err := declared()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, name := range []string{
		"map", "map.tmp", "groups/g1/any", "syslog/settings", "syslog/.settings.1", "syslog/limits",
		"quotas", "new/file",
	} {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{"new", "quotas", "syslog/limits"}
	if got := undeclared(patterns, dir, ""); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestADeclarationNeedsAFateAndIsTheOnlyOne(t *testing.T) {
	for _, rows := range []string{
		"", "| `a` | A. | Dropped |\n", "| `a` | A. |\n", "| `a` | A. | Rebuilt |\n| `b`, `a` | B. | Restored |\n",
	} {
		if _, err := parse(heading + "\n\n" + rows); err == nil {
			t.Errorf("%q was accepted", rows)
		}
	}
}
