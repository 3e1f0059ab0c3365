package datafs_test

import (
	"bytes"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// The kernel raises a file's size before it drops the cached last page: a reader of that page would find zeros up to the new size.
func TestReadersOfAGrowingFileSeeNoZeros(t *testing.T) {
	if !kernelFrom(6, 6) {
		t.Skip("before Linux 6.6 readers go through the kernel's cache")
	}
	a, b := two(t)
	w, err := os.OpenFile(a+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	check(t, err)
	defer w.Close()
	var done atomic.Bool
	var readers sync.WaitGroup
	defer readers.Wait()
	defer done.Store(true)
	for _, dir := range []string{a, a, a, b, b} {
		r, err := os.Open(dir + "/log")
		check(t, err)
		readers.Go(func() {
			defer r.Close()
			for buf := make([]byte, 4096); !done.Load(); {
				n, err := unix.Read(int(r.Fd()), buf)
				if err != nil && err != unix.EINTR || n > 0 && bytes.IndexByte(buf[:n], 0) >= 0 {
					t.Errorf("read %q: %v", buf[:max(n, 0)], err)
					return
				}
			}
		})
	}
	for i := range 3000 {
		_, err := w.WriteString("line\n")
		check(t, err)
		if i%100 == 0 {
			check(t, w.Sync())
		}
	}
}
