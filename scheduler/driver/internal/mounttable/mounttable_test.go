package mounttable

import (
	"strings"
	"testing"
)

func FuzzNoLineHidesAnother(f *testing.F) {
	f.Add("not a mount", uint16(0))
	f.Add(`2 1 0:51 / /a\040b rw shared:1 - tmpfs  rw`, uint16(20_000))
	f.Fuzz(func(t *testing.T, before string, layers uint16) {
		overlay := `1 0 0:50 / /a\040b rw - overlay overlay rw,lowerdir=` + strings.Repeat("/layer:", int(layers))
		table := parse([]byte(before + "\n" + overlay + "\n"))
		if len(table) == 0 || table[len(table)-1].Mountpoint != "/a b" {
			t.Errorf("an overlay of %d layers after %q is lost", layers, before)
		}
	})
}
