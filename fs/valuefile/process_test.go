package valuefile

import (
	"os"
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
			if got := findDescriptor(uint32(os.Getpid()), st.Ino, asked); got != (asked == opened) {
				t.Errorf("opened with %#o, asked for %#o: found is %v", opened, asked, got)
			}
		}
		f.Close()
	}
}
