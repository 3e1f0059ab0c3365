package control

import (
	"strings"
	"testing"

	"missingos/srv/dc/file"
)

func FuzzCreateMakesOnlyPlainFiles(f *testing.F) {
	f.Add("a%20b data=eA== mtime=1 umask=077 user.k=dg==")
	f.Add("a umask=7777 trusted.k=")
	f.Fuzz(func(t *testing.T, line string) {
		m, err := parseCreate(file.Root, strings.Fields(line))
		if err == nil && (m.Mode&^0o666 != file.Regular || !m.Exclusive) {
			t.Errorf("%q gives %+v", line, m)
		}
	})
}
