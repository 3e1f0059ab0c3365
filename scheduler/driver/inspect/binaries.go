package inspect

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/unwind"
)

const vdso = "[vdso]"

// binaries holds the binaries that the helper has read. Their files stay open until it ends.
type binaries struct {
	mu     sync.Mutex
	loaded map[fileID]func() (*unwind.Binary, error)
}

// A fileID leaves out the device, because each task has its own mounts of /dc and of its image.
type fileID struct {
	path    string
	inode   uint64
	size    int64
	changed unix.Timespec
}

func newBinaries() *binaries { return &binaries{loaded: map[fileID]func() (*unwind.Binary, error){}} }

// code lists the executable mappings of a process. A binary is read only when a stack leads into it.
func (b *binaries) code(p *process) (code []unwind.Mapping) {
	for _, m := range p.mappings {
		if !m.has("x") {
			continue
		}
		c := unwind.Mapping{Start: m.start, End: m.end, Offset: m.offset, Name: m.name()}
		if m.inode != 0 || m.path == vdso {
			c.Binary = sync.OnceValues(func() (*unwind.Binary, error) { return b.load(p, &m) })
		}
		code = append(code, c)
	}
	return code
}

func (b *binaries) load(p *process, m *mapping) (*unwind.Binary, error) {
	if m.path == vdso {
		return unwind.NewBinary(bytes.NewReader(p.copyMemory(m.start, m.end-m.start)))
	}
	f, id, err := p.openMapped(m)
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	load, known := b.loaded[id]
	if !known {
		load = sync.OnceValues(func() (*unwind.Binary, error) { return unwind.NewBinary(f) })
		b.loaded[id] = load
	}
	if b.mu.Unlock(); known {
		f.Close()
	}
	return load()
}

// openMapped opens the very file of a mapping, even a deleted one, without resolving a path that the process controls.
// Only root may do so. Others resolve the path within the process's root.
func (p *process) openMapped(m *mapping) (*os.File, fileID, error) {
	const flags = unix.O_PATH | unix.O_CLOEXEC // opening a device could have effects
	fd, err := unix.Open(p.path(fmt.Sprintf("map_files/%x-%x", m.start, m.end)), flags, 0)
	if err == unix.EPERM && !m.deleted {
		var root int
		if root, err = unix.Open(p.path("root"), flags, 0); err == nil {
			defer unix.Close(root)
			how := unix.OpenHow{Flags: flags, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS}
			fd, err = unix.Openat2(root, m.path, &how)
		}
	}
	if err != nil {
		return nil, fileID{}, err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, fileID{}, err
	} else if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil, fileID{}, errors.New("not a regular file")
	}
	// os.Open would ask a FUSE server whether the file can be polled.
	readable, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return os.NewFile(uintptr(readable), m.path), fileID{m.path, st.Ino, st.Size, st.Ctim}, err
}

// copyMemory returns fewer than size bytes if the rest is not mapped.
func (p *process) copyMemory(addr, size uint64) []byte {
	data := make([]byte, size)
	n, _ := p.memory.ReadAt(data, int64(addr))
	return data[:n]
}
