package synth

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestADescriptorIsFoundBehindManyOthers(t *testing.T) {
	for range 300 {
		other, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { other.Close() })
	}
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if _, err := f.WriteString("abc"); err != nil || unix.Fstat(int(f.Fd()), &st) != nil {
		t.Fatal("cannot write and stat the file:", err)
	}
	found := func(ctx context.Context) bool {
		return HasDescriptor(ctx, uint32(os.Getpid()), func(d Descriptor) bool {
			return d.Inode == st.Ino && d.Position == 3 && d.Flags&unix.O_ACCMODE == unix.O_RDWR
		})
	}
	if !found(t.Context()) {
		t.Error("the open file was not found")
	}
	ended, cancel := context.WithCancel(t.Context())
	if cancel(); found(ended) {
		t.Error("the search went on after its context had ended")
	}
	if f.Close(); found(t.Context()) {
		t.Error("the closed file was found")
	}
}
