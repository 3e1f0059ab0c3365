package image

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/opencontainers/go-digest"

	"missingos/srv/dc/imagestore"
)

func TestAPinnedImageIsUnpackedOnceAndOnlyForThoseWhoHaveIt(t *testing.T) {
	from, store, dir := fstest.MapFS{}, NewStore(t.TempDir()), imagestore.Dir(7)
	var name string
	for path, f := range layout(archive("a=1")) {
		if from[dir+strings.TrimPrefix(path, "i")] = f; strings.Contains(string(f.Data), `"layers"`) {
			name = dir + "@" + digest.FromBytes(f.Data).String()
		}
	}
	first, err := store.Get(t.Context(), from, name, 7)
	if err != nil {
		t.Fatal(err)
	}
	from[dir+"/index.json"] = &fstest.MapFile{Data: []byte("{}")}
	if again, err := store.Get(t.Context(), from, name, 7); err != nil || again.Root != first.Root {
		t.Errorf("after a change of the index: %v, %v", again, err)
	}
	if _, err := store.Get(t.Context(), fstest.MapFS{dir + "/oci-layout": {}}, name, 7); err == nil {
		t.Error("the node's copy was used without the store's")
	}
}
