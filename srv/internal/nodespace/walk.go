package nodespace

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const (
	// maxDepth bounds the open directories of a walk. What lies deeper is not counted.
	maxDepth  = 32
	pageNames = 256
)

// A walk adds up the space of some directories, as du -x does, but looks at a bounded number of names. Tasks change
// those directories meanwhile, so it follows no link below the top.
type walk struct {
	stop       <-chan struct{}
	dev        uint64 // of the node's drive
	left       int    // names
	linked     map[uint64]bool
	bytes      int64
	unfinished bool
}

// top counts a directory of the node, unless it is on another drive. known is nil if nobody has its size.
func (w *walk) top(nodeDir, name string, known func() int64) {
	fd, err := unix.Open(filepath.Join(nodeDir, name), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	dir := os.NewFile(uintptr(fd), name)
	defer dir.Close()
	var st unix.Stat_t
	switch {
	case unix.Fstat(fd, &st) != nil || uint64(st.Dev) != w.dev:
	case known != nil:
		w.bytes += known()
	default:
		w.entries(dir, 1)
	}
}

func (w *walk) entries(dir *os.File, depth int) {
	for {
		names, _ := dir.Readdirnames(pageNames) // what cannot be read counts among the other files
		if len(names) == 0 {
			return
		}
		for _, name := range names {
			select {
			case <-w.stop:
				w.left = 0
			default:
			}
			if w.left--; w.left < 0 {
				w.unfinished = true
				return
			}
			w.entry(int(dir.Fd()), name, depth)
		}
	}
}

func (w *walk) entry(dir int, name string, depth int) {
	// The flags keep it from asking the server of a mount that somebody has made there.
	const flags = unix.AT_SYMLINK_NOFOLLOW | unix.AT_NO_AUTOMOUNT | unix.AT_STATX_DONT_SYNC
	var st unix.Statx_t
	if unix.Statx(dir, name, flags, unix.STATX_BASIC_STATS, &st) != nil ||
		unix.Mkdev(st.Dev_major, st.Dev_minor) != w.dev || w.linked[st.Ino] {
		return
	}
	w.bytes += int64(st.Blocks) * 512
	switch {
	case st.Mode&unix.S_IFMT != unix.S_IFDIR:
		if st.Nlink > 1 { // checkpoints share their files with the replica
			w.linked[st.Ino] = true
		}
	case depth == maxDepth:
		w.unfinished = true
	default:
		fd, err := unix.Openat(dir, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err == nil {
			below := os.NewFile(uintptr(fd), name)
			w.entries(below, depth+1)
			below.Close()
		}
	}
}
