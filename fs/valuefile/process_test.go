package valuefile

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestDescriptorsAreToldApartByMode(t *testing.T) {
	modes := []uint32{unix.O_WRONLY, unix.O_RDWR, unix.O_WRONLY | unix.O_APPEND}
	for _, opened := range modes {
		f, err := os.OpenFile(t.TempDir()+"/f", os.O_CREATE|int(opened), 0o600)
		if err != nil {
			t.Fatal(err)
		}
		var st unix.Stat_t
		if err := unix.Fstat(int(f.Fd()), &st); err != nil {
			t.Fatal(err)
		}
		for _, asked := range modes {
			if got := findDescriptor("/proc/self/fdinfo/", st.Ino, asked); got != (asked == opened) {
				t.Errorf("opened with %#o, asked for %#o: found is %v", opened, asked, got)
			}
		}
		f.Close()
	}
}

func FuzzProcFiles(f *testing.F) {
	f.Add("pos:\t0\nflags:\t0100001\nmnt_id:\t29\nino:\t7\n", uint64(7), uint32(unix.O_WRONLY))
	f.Add("Name:\tThreads: 1\nThreads:\t12", uint64(1)<<63, uint32(unix.O_RDWR|unix.O_APPEND))
	f.Add("\nflags:\t9\nino:", uint64(0), uint32(0))
	f.Fuzz(func(t *testing.T, text string, inode uint64, flags uint32) {
		mode := flags & modeFlags
		if got := field([]byte(text), "Threads"); strings.Contains(got, "\n") || !strings.Contains(text, got) {
			t.Errorf("field(%q) = %q, which is not part of a line", text, got)
		}
		if describes([]byte(text), inode, mode) && !strings.Contains(text, fmt.Sprint(inode)) {
			t.Errorf("%q is taken for inode %d", text, inode)
		}
		// Lines about locks follow the fields, and must not change the answer.
		info := fmt.Appendf(nil, "pos:\t0\nflags:\t0%o\nmnt_id:\t1\nino:\t%d\n%s", flags, inode, text)
		if !describes(info, inode, mode) || describes(info, inode+1, mode) || describes(info, inode, mode^unix.O_APPEND) {
			t.Errorf("%q is not taken for inode %d in mode %#o alone", info, inode, mode)
		}
	})
}
