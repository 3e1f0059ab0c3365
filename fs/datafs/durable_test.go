package datafs_test

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
)

// journalled notes in which order blocks go to disk (d before their commit, s after it), and are committed (c) or renamed (r).
type journalled struct {
	datafs.Service
	mu    sync.Mutex
	steps string
}

func (s *journalled) note(step string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.steps += step
}

func (s *journalled) take() (steps string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	steps, s.steps = s.steps, ""
	return steps
}

func (s *journalled) MakeDurable(ctx context.Context, ino file.Ino, l file.Location, data []byte) (file.Location, error) {
	defer s.note("d")
	return s.Service.MakeDurable(ctx, ino, l, data)
}

func (s *journalled) WriteDurable(ctx context.Context, ino file.Ino, data []byte) (file.Location, error) {
	defer s.note("d")
	return s.Service.WriteDurable(ctx, ino, data)
}

func (s *journalled) SyncBlocks(ctx context.Context, ino file.Ino, blocks []file.Location) error {
	defer s.note("s")
	return s.Service.SyncBlocks(ctx, ino, blocks)
}

func (s *journalled) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if len(c.Blocks) > 0 {
		s.note("c")
	}
	return s.Service.Commit(ctx, c)
}

func (s *journalled) Append(ctx context.Context, a file.Append) (file.Attr, int64, error) {
	s.note("c")
	return s.Service.Append(ctx, a)
}

func (s *journalled) Clone(ctx context.Context, c file.Clone) (int64, file.Attr, error) {
	s.note("c")
	return s.Service.Clone(ctx, c)
}

func (s *journalled) Rename(ctx context.Context, dir file.Ino, name string, newDir file.Ino, newName string, flags uint32) (file.Ino, error) {
	s.note("r")
	return s.Service.Rename(ctx, dir, name, newDir, newName, flags)
}

// What a power cut then leaves is seen in tests/chaos.
func TestBlocksThatEndangerOlderBytesAreOnDiskFirstAndNoOthers(t *testing.T) {
	const pages, odd = 64 << 10, 70_001
	c := datatest.New(t, 3)
	service := &journalled{Service: c.Client(1)}
	a, b := mountOf(t, service, 1), mount(t, c, 2)
	put := func(fd int, off int64) { // and publish, as the close of a duplicate does
		_, err := unix.Pwrite(fd, []byte(pattern(odd)), off)
		check(t, err)
		twin, err := unix.Dup(fd)
		check(t, err)
		check(t, unix.Close(twin))
	}
	clone := func(fd int, off int64) {
		_, err := unix.CopyFileRange(open(t, a+"/temp", unix.O_RDONLY, 0), new(int64), fd, &off, pages, 0)
		check(t, err)
	}
	for _, tt := range []struct {
		name        string
		size, flags int
		do          func(path string, fd int)
		want        string
	}{
		{"a new file in parts", 0, 0, func(_ string, fd int) { put(fd, 0); put(fd, 2*pages); put(fd, 4*pages) }, "ccc"},
		{"parts that share pages", 0, 0, func(_ string, fd int) { put(fd, 0); put(fd, odd); put(fd, 2*odd) }, "cdcdc"},
		{"on after fsync", 0, 0, func(_ string, fd int) { put(fd, 0); check(t, unix.Fsync(fd)); put(fd, odd); check(t, unix.Fsync(fd)) }, "csdc"},
		{"a new file that is synced", 0, 0, func(_ string, fd int) {
			_, err := unix.Write(fd, []byte(pattern(odd)))
			check(t, errors.Join(err, unix.Fsync(fd), unix.Fsync(fd)))
		}, "dc"},
		{"synced after another's close", pages, 0, func(_ string, fd int) {
			_, err := unix.Pwrite(fd, []byte(pattern(odd)), pages)
			check(t, errors.Join(err, unix.Fsync(fd)))
		}, "dcs"},
		{"overwritten", odd, 0, func(_ string, fd int) { put(fd, 0) }, "dc"},
		{"written by another since the open", 0, 0, func(path string, fd int) { check(t, os.WriteFile(b+path, []byte(pattern(odd)), 0)); put(fd, 0) }, "dc"},
		{"on from the inode", 100, 0, func(_ string, fd int) { put(fd, 100) }, "dc"},
		{"on in a page", odd, 0, func(_ string, fd int) { put(fd, odd); put(fd, 2*odd) }, "dcdc"},
		{"on after a page", pages, 0, func(_ string, fd int) { put(fd, pages) }, "c"},
		{"on after another's page", 0, 0, func(path string, fd int) {
			put(fd, 0)
			put(open(t, b+path, unix.O_WRONLY, 0), odd)
			put(fd, 2*odd)
		}, "cdc"},
		{"on after a cut", pages, 0, func(_ string, fd int) { put(fd, pages); check(t, unix.Ftruncate(fd, 5000)); put(fd, 5000) }, "cdc"},
		{"cut between fsyncs", 0, 0, func(_ string, fd int) {
			put(fd, 0)
			check(t, errors.Join(unix.Fsync(fd), unix.Ftruncate(fd, 5000), unix.Fsync(fd)))
		}, "cs"},
		{"cloned over from what was open before it was written", odd, 0, func(_ string, fd int) {
			check(t, unix.Fsync(open(t, a+"/temp", unix.O_RDONLY, 0)))
			service.take()
			check(t, os.WriteFile(b+"/temp", []byte(pattern(pages)), 0o644))
			clone(fd, 0)
		}, "sc"},
		{"appended", odd, unix.O_APPEND, func(_ string, fd int) { put(fd, 0) }, "dc"},
		{"cloned over", odd, 0, func(_ string, fd int) { clone(fd, 0) }, "sc"},
		{"cloned into and synced", 0, 0, func(_ string, fd int) { check(t, unix.Fsync(fd)); clone(fd, 0); check(t, unix.Fsync(fd)) }, "cs"},
		{"renamed over", odd, 0, func(path string, _ int) { check(t, os.Rename(a+"/temp", a+path)) }, "sr"},
		{"renamed beside", odd, 0, func(path string, _ int) { check(t, os.Rename(a+"/temp", a+path+".new")) }, "r"},
		{"exchanged", odd, 0, func(path string, _ int) {
			check(t, unix.Renameat2(unix.AT_FDCWD, a+"/temp", unix.AT_FDCWD, a+path, unix.RENAME_EXCHANGE))
		}, "ssr"},
	} {
		path := "/" + tt.name
		check(t, os.WriteFile(b+path, []byte(pattern(tt.size)), 0o644))
		check(t, os.WriteFile(b+"/temp", []byte(pattern(pages)), 0o644))
		tt.do(path, open(t, a+path, unix.O_WRONLY|tt.flags, 0))
		if got := service.take(); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}
