package mounttable

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"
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

func TestAMountWithVeryLongPathsStaysInTheTable(t *testing.T) {
	long := strings.Repeat(`/a\040b`, 10_000)
	table := parse([]byte("1 0 0:50 " + long + " " + long + " rw - fuse.dc dc rw," + long + "\n"))
	if len(table) != 1 || table[0].FSType != "fuse.dc" || len(table[0].Mountpoint) < unix.PathMax {
		t.Errorf("got %d mounts, want one of fuse.dc with a path that is too long for any system call", len(table))
	}
}
