package pathname

import (
	"path"
	"strings"
	"testing"
)

func FuzzOnlyDotDotDiffersFromPath(f *testing.F) {
	for _, p := range []string{"", ".", "/", "a/../b", "/a//./b/", "../a", "/..", "a/..", "..a/b.."} {
		f.Add(p, "c/../d")
	}
	f.Fuzz(func(t *testing.T, p, name string) {
		hide := strings.NewReplacer("..", "__").Replace
		if got, want := hide(Clean(p)), path.Clean(hide(p)); got != want {
			t.Errorf("Clean: got %q, want %q", got, want)
		}
		if got, want := hide(Dir(p)), path.Dir(hide(p)); got != want {
			t.Errorf("Dir: got %q, want %q", got, want)
		}
		if got, want := hide(Join(p, name)), path.Join(hide(p), hide(name)); got != want && p+name != "" {
			t.Errorf("Join: got %q, want %q", got, want)
		}
	})
}

func TestBelow(t *testing.T) {
	for p, want := range map[string]string{
		"/dc/data": ".", "//dc/./data//": ".", "/dc/data/link/": "link/", "/dc/data/a/../b": "a/../b",
		"/dc": "", "/dc/data2": "", "/dc/link/../data/a": "",
	} {
		if got, ok := Below("/dc/data", p); got != want || ok != (want != "") {
			t.Errorf("%s: got %q, %v; want %q", p, got, ok, want)
		}
	}
}
