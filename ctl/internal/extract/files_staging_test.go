package extract

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"missingos/tests/need"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func stageFile(t *testing.T, target string) *stagingDir {
	t.Helper()
	s, err := openStaging(target)
	must(t, err)
	must(t, os.WriteFile(s.path("."), nil, 0o600))
	return s
}

func wantEntries(t *testing.T, dir, want string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	must(t, err)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if got := strings.Join(names, " "); got != want {
		t.Errorf("%s has %q, want %q", dir, got, want)
	}
}

func TestAParentThatIsReplacedDoesNotRedirectTheResult(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, os.Mkdir("docs", 0o755), os.Mkdir("other", 0o755))
	s := stageFile(t, "docs/f")
	must(t, os.Rename("docs", "moved"), os.Symlink("other", "docs"), s.publish())
	wantEntries(t, "other", "")
	must(t, s.remove())
	wantEntries(t, "moved", "f")
}

func TestOwnLinksInTheTargetAreFollowed(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	must(t, os.MkdirAll("a/b", 0o755), os.Symlink("../a/b/", "a/relative"),
		os.Symlink(filepath.Join(dir, "a/relative"), "absolute"), os.Symlink("loop", "loop"))
	s := stageFile(t, filepath.Join(dir, "absolute/f"))
	must(t, s.publish(), s.remove())
	wantEntries(t, "a/b", "f")
	if _, err := openStaging("loop/f"); err == nil {
		t.Error("a loop of links is accepted")
	}
}

func TestLinksOfOtherUsersInTheTargetAreRefused(t *testing.T) {
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	t.Chdir(t.TempDir())
	must(t, os.MkdirAll("other/below", 0o755), os.Symlink("other", "docs"), os.Lchown("docs", 1001, 1001),
		os.Symlink("docs", "own"))
	for _, target := range []string{"docs/f", "docs/below/f", "own/f"} {
		if _, err := openStaging(target); err == nil || !strings.Contains(err.Error(), "symbolic link of user 1001") {
			t.Errorf("%s: %v, want that the link is refused", target, err)
		}
	}
	wantEntries(t, "other", "below")
	wantEntries(t, "other/below", "")
}
