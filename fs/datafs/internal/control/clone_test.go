package control

import (
	"net/url"
	"path"
	"strings"
	"testing"

	"missingos/srv/dc/file"
	"missingos/srv/dc/pathname"
)

func FuzzParseClone(f *testing.F) {
	for _, source := range []string{"a b/../c", "../x", "/mnt/data", "/dc/data/a%", "/mnt/data2", "/mnt/data/../kv"} {
		f.Add(source, "a name")
	}
	f.Fuzz(func(t *testing.T, source, name string) {
		const dir = 7
		_, _ = parseClone(dir, "/mnt/data", []string{source, name})
		got, err := parseClone(dir, "/mnt/data", []string{url.PathEscape(source), url.PathEscape(name)})
		base, rest := file.Ino(dir), pathname.Clean(source)
		for _, root := range []string{"/mnt/data/", "/dc/data/"} {
			if below, ok := strings.CutPrefix(pathname.Clean(source)+"/", root); ok {
				base, rest = file.Root, pathname.Clean(below)
			}
		}
		same := got.Base == base && pathname.Clean(got.Source) == rest && got.Dir == dir && got.Name == name &&
			(strings.HasSuffix(source, got.Source) || rest == ".")
		if (err != nil) != path.IsAbs(rest) || err == nil && !same {
			t.Errorf("got %+v, %v; want %q from %v", got, err, rest, base)
		}
	})
}
