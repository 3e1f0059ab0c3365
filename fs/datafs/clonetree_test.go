package datafs

import (
	"net/url"
	"path"
	"reflect"
	"strings"
	"testing"

	"missingos/srv/dc/file"
)

func FuzzParseClone(f *testing.F) {
	for _, source := range []string{"a b/../c", "../x", "/mnt/data", "/dc/data/a%", "/mnt/data2", "/mnt/data/../kv"} {
		f.Add(source, "a name")
	}
	f.Fuzz(func(t *testing.T, source, name string) {
		const dir = 7
		_, _ = parseClone(dir, "/mnt/data", []string{source, name})
		got, err := parseClone(dir, "/mnt/data", []string{url.PathEscape(source), url.PathEscape(name)})
		want := file.TreeClone{Base: dir, Source: path.Clean(source), Dir: dir, Name: name}
		for _, root := range []string{"/mnt/data/", "/dc/data/"} {
			if below, ok := strings.CutPrefix(path.Clean(source)+"/", root); ok {
				want.Base, want.Source = file.Root, path.Clean(below)
			}
		}
		if (err != nil) != path.IsAbs(want.Source) || err == nil && !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	})
}
