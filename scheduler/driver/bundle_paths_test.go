package driver

import (
	"io/fs"
	"testing"
	"testing/fstest"
)

func TestAnImageIsNotTakenFromBesideASymbolicLink(t *testing.T) {
	data := fstest.MapFS{"releases/v1/f": {}, "current": {Mode: fs.ModeSymlink, Data: []byte("releases/v1")}}
	for image, want := range map[string]string{
		"/dc/data/current/": "current", "/dc/data/releases/v1/../image": "releases/image",
		"/dc/data/current/../image": "", "/dc/data/releases/../current/./../image": "",
	} {
		if got, err := imageName(data, image); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", image, got, err, want)
		}
	}
}
