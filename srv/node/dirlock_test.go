package node

import (
	"testing"

	"golang.org/x/sys/unix"
)

// A child before its exec, or a thread with a descriptor table of its own, has a copy of the lock's descriptor.
func TestTheDirectoryIsFreeAfterCloseWhateverCopiesTheDescriptorHas(t *testing.T) {
	dir := t.TempDir()
	first, err := lockDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	duplicate, err := unix.Dup(int(first.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(duplicate)
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	second, err := lockDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	_ = second.Close()
}
