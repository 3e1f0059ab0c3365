package fuseattr

import (
	"math"
	"time"
)

// The whole seconds that an inode's 64 bits of nanoseconds can hold: 1677-09-21 to 2262-04-11.
const (
	minSeconds = math.MinInt64 / int64(time.Second)
	maxSeconds = math.MaxInt64 / int64(time.Second)
)

// joinTime turns the kernel's form of a time into Unix nanoseconds. A time out of range becomes the nearest whole
// second in range, as it does on a local filesystem.
func joinTime(sec uint64, nsec uint32) int64 {
	s := int64(sec)
	if s < minSeconds || s >= maxSeconds {
		return min(max(s, minSeconds), maxSeconds) * int64(time.Second)
	}
	return s*int64(time.Second) + int64(nsec)
}

// splitTime is the reverse. Before 1970 the seconds are negative, and the nanoseconds still count forwards.
func splitTime(unixNano int64) (sec uint64, nsec uint32) {
	t := time.Unix(0, unixNano)
	return uint64(t.Unix()), uint32(t.Nanosecond())
}
