package block

import (
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// A second fsync would succeed, though the kernel has dropped the pages that the first could not write.
func TestAfterAFailedSyncNothingIsDurableOrTaken(t *testing.T) {
	var syncs, fatal atomic.Int32
	s := open(t, Config{Dir: t.TempDir(), Fatal: func(error) { fatal.Add(1) }, fdatasync: func(int) error {
		if syncs.Add(1) == 1 {
			return unix.EIO
		}
		return nil
	}})
	if err := s.Put(s.NewID(), 1, []byte("first")); err != nil {
		t.Fatal(err)
	}
	first := s.Sync()
	if first == nil || s.Sync() == nil || s.Put(s.NewID(), 1, []byte("second")) == nil || s.Close() == nil || fatal.Load() != 1 {
		t.Errorf("the store goes on; the daemon was told %d times", fatal.Load())
	}
}
