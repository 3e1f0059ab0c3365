package caller

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
)

func TestOddLinesDoNotSpoilAMountTable(t *testing.T) {
	table := strings.Join([]string{
		`1 0 0:50 / /dc rw shared:1 - fuse.dc dc rw`,
		`2 1 0:51 / /layers rw - overlay overlay rw,lowerdir=` + strings.Repeat("/layer:", 20_000),
		`not a mount`,
		`3 1 0:52 / /no-source rw - tmpfs  rw`,
		`4 1 0:50 /data/a\040b /a\040b\011\012\134 rw - fuse.dc - rw`,
		`5 1 8:1 /gone//deleted /gone\040(deleted) rw - ext4 /dev/sda1 rw`,
		`6 1 0:53 / /spaces rw - cifs //host/share rw,unc=a b`,
	}, "\n")
	var got []string
	for _, m := range parseMounts([]byte(table)) {
		got = append(got, fmt.Sprintf("%d|%s|%s|%s|%s", m.ID, m.Root, m.Mountpoint, m.FSType, m.Source))
	}
	want := []string{
		"1|/|/dc|fuse.dc|dc",
		"2|/|/layers|overlay|overlay",
		"3|/|/no-source|tmpfs|",
		"4|/data/a b|/a b\t\n\\|fuse.dc|-",
		"5|/gone//deleted|/gone (deleted)|ext4|/dev/sda1",
		"6|/|/spaces|cifs|//host/share",
	}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Error(diff)
	}
}

func FuzzParseMounts(f *testing.F) {
	f.Add(`2 1 0:51 / /a\040b rw shared:1 - tmpfs  rw`)
	f.Fuzz(func(t *testing.T, before string) {
		table := parseMounts([]byte(before + "\n1 0 0:50 / /dc rw - fuse.dc dc rw\n"))
		if len(table) == 0 || table[len(table)-1].Mountpoint != "/dc" {
			t.Errorf("the mount after %q is lost", before)
		}
	})
}

func TestAMountWithVeryLongPathsStaysInTheTable(t *testing.T) {
	long := strings.Repeat(`/a\040b`, 10_000)
	table := parseMounts([]byte("1 0 0:50 " + long + " " + long + " rw - fuse.dc dc rw," + long + "\n"))
	if len(table) != 1 || table[0].FSType != "fuse.dc" || len(table[0].Mountpoint) < unix.PathMax {
		t.Errorf("got %d mounts, want one of fuse.dc with a path that is too long for any system call", len(table))
	}
}
