package storage

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// A child that the daemon has forked, and that has not called exec yet, would keep a lock that Badger had taken.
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
	defer child.Close()
	if got := value(t, s, "a"); got != "1" {
		t.Errorf("got %q", got)
	}
}
