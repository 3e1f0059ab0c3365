package caller

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestASharedMappingIsFound(t *testing.T) {
	f, st := tempFile(t)
	self := uint32(os.Getpid())
	check(t, "before mmap", MapsShared(t.Context(), self, st.Ino, false, NoLimit), No)
	memory, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(memory)
	check(t, "shared", MapsShared(t.Context(), self, st.Ino, false, NoLimit), Yes)
	check(t, "writable", MapsShared(t.Context(), self, st.Ino, true, NoLimit), No)
	check(t, "beyond the limit", MapsShared(t.Context(), self, st.Ino, false, 100), Unknown)
	var paths []string
	must(t, EachMapping(t.Context(), self, func(m Mapping) { paths = append(paths, m.Path) }))
	check(t, "listed", slices.Contains(paths, f.Name()), true)
	check(t, "has a size", MappedPages(self) > 0, true)
}

func TestTheMappingsOfAllProcessesAreVisited(t *testing.T) {
	fakeProc(t, map[string]string{
		"1/maps":    "1000-2000 rw-s 00000000 00:01 11 /a\n3000-4000 rw-p 00000000 00:00 0 \n",
		"2/status":  "",
		"3/maps":    "1000-2000 r--s 00000000 00:01 33 /b\n",
		"self/maps": "1000-2000 r--s 00000000 00:01 44 /c\n",
	})
	var inodes []uint64
	must(t, EachMappingOfAll(t.Context(), func(m Mapping) { inodes = append(inodes, m.Inode) }))
	check(t, "inodes", fmt.Sprint(inodes), "[11 0 33]")
}

func FuzzParseMapping(f *testing.F) {
	f.Add("1-2 rw-s 0 0 0", uint64(1<<47), uint64(1<<63), uint64(7), uint32(259), uint32(300), true, false)
	f.Fuzz(func(t *testing.T, junk string, start, offset, inode uint64, major, minor uint32, shared, writable bool) {
		parseMapping(junk)
		permissions := []byte("r-xp")
		if writable {
			permissions[1] = 'w'
		}
		if shared {
			permissions[3] = 's'
		}
		line := fmt.Sprintf("%08x-%08x %s %08x %02x:%02x %d     /a b (deleted)\n",
			start, start+4096, permissions, offset, major, minor, inode)
		got, ok := parseMapping(line)
		check(t, line, got, Mapping{start, offset, unix.Mkdev(major, minor), inode, shared, writable, "/a b (deleted)"})
		check(t, "valid", ok, true)
	})
}
