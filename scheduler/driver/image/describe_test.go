package image

import (
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
)

func TestDescribeAgreesWithUnpacking(t *testing.T) {
	for name, from := range map[string]fstest.MapFS{
		"i.tar":    saved("z.tar.gz"),
		"i.tar:2":  saved("z.tar.gz"),
		"i":        layout(archive("a=1")),
		"root.tar": {"root.tar": {Data: archive("a=1", "bin/b=1")}},
	} {
		want, err := NewStore(t.TempDir()).Get(t.Context(), from, name, 0)
		if err != nil {
			t.Fatal(name, err)
		}
		got, err := Describe(from, name)
		if err != nil {
			t.Fatal(name, err)
		}
		if diff := cmp.Diff(got.Config, want.Config); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}
