package gateway

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	cachedRecords     = 16381 // a prime, so that inode numbers spread evenly
	cachedRecordBytes = 1 << 10
	// clockTick is longer than the time within which a coarse clock can give two changes the same ctime.
	clockTick = 20 * time.Millisecond
)

// A recordCache saves reading a record again, for which the mount asks the leader. Changing one changes the ctime.
type recordCache [cachedRecords]atomic.Pointer[cachedRecord]

type cachedRecord struct {
	ino   uint64
	ctime unix.Timespec
	text  []byte
}

// read gives the stored record of a file that the user has opened for reading, which is the right that getxattr needs.
func (c *recordCache) read(f file, st unix.Stat_t) ([]byte, error) {
	slot := &c[st.Ino%cachedRecords]
	if known := slot.Load(); known != nil && known.ino == st.Ino && known.ctime == st.Ctim {
		return known.text, nil
	}
	// While a write is unpublished, the mount shows its time as both, which can hide a change by a slower clock.
	settled := st.Ctim != st.Mtim && time.Since(time.Unix(st.Ctim.Unix())) > clockTick
	text, err := f.xattr(recordXattr)
	if err == nil && settled && len(text) <= cachedRecordBytes {
		slot.Store(&cachedRecord{st.Ino, st.Ctim, text})
	}
	return text, err
}
