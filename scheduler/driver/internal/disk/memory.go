package disk

import (
	"context"
	"os"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

// A memoryImage is a new image for one mount. Only what is written to it takes memory.
type memoryImage struct{ *os.File }

// NewMemoryImage returns an empty image that ends with its Close.
func NewMemoryImage() (Image, error) {
	fd, err := unix.MemfdCreate("dc-disk", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return memoryImage{os.NewFile(uintptr(fd), "memfd")}, nil
}

func (m memoryImage) Attr() file.Attr {
	var st unix.Stat_t
	_ = unix.Fstat(int(m.Fd()), &st) // it cannot fail for an open memfd
	return file.Attr{Size: st.Size, Disk: file.Disk{Image: true, New: true}}
}

func (m memoryImage) ReadAt(_ context.Context, p []byte, off int64) error {
	_, err := m.File.ReadAt(p, off)
	return err
}

func (m memoryImage) WriteAt(_ context.Context, p []byte, off int64) error {
	_, err := m.File.WriteAt(p, off)
	return err
}

func (m memoryImage) Discard(_ context.Context, off, end int64) (int64, error) {
	return end, unix.Fallocate(int(m.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, end-off)
}

func (m memoryImage) Grow(_ context.Context, sizeBytes int64) error {
	return m.Truncate(max(sizeBytes, m.Attr().Size))
}

func (m memoryImage) Flush(context.Context) error    { return nil }
func (m memoryImage) MarkMade(context.Context) error { return nil }
func (m memoryImage) Close()                         { _ = m.File.Close() }
