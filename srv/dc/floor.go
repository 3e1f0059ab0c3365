package dc

import "time"

// CounterFloor gives a number above all revisions, fencing tokens and other counters that any cluster has given out by
// now. It is the time in microseconds: a counter begins at zero or at an earlier floor, and rises less than once a
// microsecond.
func CounterFloor(now time.Time) uint64 { return uint64(max(now.UnixMicro(), 0)) }
