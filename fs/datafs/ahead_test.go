package datafs_test

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
)

// missed counts the look-ups that a service cannot answer from memory.
type missed struct {
	datafs.Service
	names atomic.Int64
}

func (s *missed) Lookup(ctx context.Context, dir file.Ino, name string) (file.Attr, error) {
	if _, left := s.LeasedName(dir, name); left <= 0 {
		s.names.Add(1)
	}
	return s.Service.Lookup(ctx, dir, name)
}

func TestNamesThatKeepBeingMissedAreListed(t *testing.T) {
	t.Parallel()
	c := datatest.New(t, 2, datatest.LongLeases())
	s := &missed{Service: c.Client(2)}
	a, b := mount(t, c, 1), mountOf(t, s, 2)
	const files = 100
	for i := range files {
		write(t, fmt.Sprint(a, "/", i), "")
	}
	for i := range 20 * files {
		if _, err := os.Lstat(fmt.Sprint(b, "/", i)); (err == nil) != (i < files) {
			t.Fatalf("file %d: %v", i, err)
		}
	}
	if n := s.names.Load(); n > 15*files {
		t.Errorf("the leader was asked for %d names", n)
	}
}
