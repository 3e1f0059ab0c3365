package storage

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A child that the daemon has forked, and that has not called exec yet, keeps the lock of a closed Badger directory.
func TestAShardOpensWhileAChildStillHasItsDirectoryLock(t *testing.T) {
	s := mustOpen(t, t.TempDir(), shelfConfig(t))
	defer mustClose(t, s)
	s.Apply([]Entry{entry(1, "set a 1")})
	putOnShelf(t, s)
	child, err := os.Open(s.gen.path)
	if err == nil {
		err = unix.Flock(int(child.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(100*time.Millisecond, func() { _ = child.Close() })
	if got := value(t, s, "a"); got != "1" {
		t.Errorf("got %q", got)
	}
}
