package driver

import (
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestRangesOfIDsAreApartAndStay(t *testing.T) {
	dir, etc := t.TempDir(), t.TempDir()
	slot := func(n uint32) uint32 { return dc.FirstImageID + n*dc.ImageIDs }
	for name, text := range map[string]string{
		"passwd": fmt.Sprintf("ada:x:%d:1::/:\n", slot(7)+5), "subgid": fmt.Sprintf("bob:%d:2\n", slot(9)-1),
	} {
		if err := os.WriteFile(etc+"/"+name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want := map[uint32]uint32{0: slot(0), dc.MaxImageOwners: slot(1), 7: slot(10)}
	for _, owners := range [][]uint32{{0, dc.MaxImageOwners, 7}, {dc.MaxImageOwners, 7, 0}} { // with a restart between
		ranges := &idRanges{dir: dir, etc: etc}
		for _, owner := range owners {
			if got, err := ranges.of(owner); got != want[owner] || err != nil {
				t.Errorf("owner %d got %d, %v; want %d", owner, got, err, want[owner])
			}
		}
	}
	if err := os.WriteFile(etc+"/subuid", []byte("all:0:4294967295\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := (&idRanges{dir: dir, etc: etc}).of(8); err == nil || !strings.Contains(err.Error(), "MaxImageOwners") {
		t.Errorf("without a free range: %v", err)
	}
}

func TestTheListenersOfTheKernelAreParsed(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	table, _ := os.ReadFile("/proc/self/net/tcp")
	own := socketsOf([]int{os.Getpid()})
	if !slices.ContainsFunc(strings.Split(string(table), "\n"), func(line string) bool {
		at, inode, ok := parseListener(line)
		return ok && own[inode] && at.String() == l.Addr().String()
	}) {
		t.Errorf("%v is not found in %s", l.Addr(), table)
	}
}

func FuzzParseListener(f *testing.F) {
	f.Add("0: 0100007F:1538 00000000:0000 0A 00000000:00000000 00:00000000 00000000 999 0 4711 1")
	f.Fuzz(func(t *testing.T, line string) {
		if at, inode, ok := parseListener(line); ok && (!at.IsValid() || inode == "") {
			t.Errorf("got %v and %q", at, inode)
		}
	})
}
