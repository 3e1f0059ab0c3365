package block

import (
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A record of writeBackFrom bytes sets out for the disk at once, which would otherwise rest until the next Sync, and
// then keep it waiting.
const writeBackFrom = 256 * dc.KiB

var zeroPage [align]byte

func isBtrfs(dir string) bool {
	var st unix.Statfs_t
	return unix.Statfs(dir, &st) == nil && st.Type == unix.BTRFS_SUPER_MAGIC
}

// write writes a record to the place that was reserved for it.
func (s *Store) write(seg *segment, h *header, data []byte) error {
	if s.onBtrfs {
		return s.writeOwnExtent(seg, h, data)
	}
	err := seg.write(h, data)
	if err == nil && len(data) >= writeBackFrom {
		seg.startWriteBack(h)
	}
	return err
}

// writeOwnExtent lets only one record be dirty at a time. Btrfs makes one extent of adjacent dirty pages, and frees
// none of it until all is punched out.
func (s *Store) writeOwnExtent(seg *segment, h *header, data []byte) error {
	s.extentMu.Lock()
	defer s.extentMu.Unlock()
	if err := seg.write(h, data); err != nil {
		return err
	}
	// Without padding, the next record would wait for the last page, and make it dirty again to clear its rest.
	used := h.dataOffset() + int64(len(data))
	if _, err := seg.f.WriteAt(zeroPage[:h.room()-used], h.offset+used); err != nil {
		return err
	}
	seg.startWriteBack(h)
	return nil
}

func (seg *segment) write(h *header, data []byte) error {
	if _, err := seg.f.WriteAt(data, h.offset+h.dataOffset()); err != nil {
		return err
	}
	_, err := seg.f.WriteAt(h.encode(), h.offset)
	return err
}

// startWriteBack waits for no outcome, so a failure is still there for fdatasync to tell.
func (seg *segment) startWriteBack(h *header) {
	_ = seg.f.control(func(fd int) error {
		return unix.SyncFileRange(fd, h.offset, h.room(), unix.SYNC_FILE_RANGE_WRITE)
	})
}
