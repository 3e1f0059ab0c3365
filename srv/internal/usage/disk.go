package usage

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// maxDepth bounds the descriptors that a walk keeps open.
const maxDepth = 128

// diskUsage returns the bytes that a directory takes on its filesystem. After an error that is what it could count.
// A task may change the directory meanwhile, so the walk follows no link and enters no other filesystem.
func diskUsage(ctx context.Context, dir string, progress func()) (int64, error) {
	w := &walk{progress: progress}
	err := w.visit(ctx, unix.AT_FDCWD, dir, 0)
	return w.bytes, err
}

type walk struct {
	progress func()
	device   uint64
	bytes    int64
}

func (w *walk) visit(ctx context.Context, parent int, name string, depth int) error {
	w.progress()
	var st unix.Stat_t
	if err := cmp.Or(ctx.Err(), unix.Fstatat(parent, name, &st, unix.AT_SYMLINK_NOFOLLOW)); err != nil {
		return unlessGone(err)
	}
	if depth == 0 {
		w.device = st.Dev
	}
	switch bytes := st.Blocks * 512; {
	case st.Mode&unix.S_IFMT != unix.S_IFDIR:
		w.bytes += bytes / max(int64(st.Nlink), 1) // each name has its share, so that none need be remembered
		return nil
	case st.Dev != w.device:
		return nil
	case depth == maxDepth:
		return fmt.Errorf("it has more than %d levels of directories", maxDepth)
	default:
		w.bytes += bytes
		return w.enter(ctx, parent, name, depth)
	}
}

func (w *walk) enter(ctx context.Context, parent int, name string, depth int) (first error) {
	fd, err := unix.Openat(parent, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return unlessGone(err)
	}
	dir := os.NewFile(uintptr(fd), "a directory")
	defer dir.Close()
	for ctx.Err() == nil {
		names, err := dir.Readdirnames(dc.MaxScanPage)
		for _, name := range names {
			first = cmp.Or(first, w.visit(ctx, fd, name, depth+1))
		}
		if err == io.EOF {
			return first
		} else if err != nil {
			return cmp.Or(first, unlessGone(err))
		}
	}
	return ctx.Err()
}

func unlessGone(err error) error {
	if os.IsNotExist(err) {
		return nil
	}
	return err
}
