package dc

import "time"

// floorMargin is how far the clock of the cluster that gave out a number may have been ahead.
const floorMargin = time.Hour

// CounterFloor gives a number above all revisions, fencing tokens and other counters that any cluster has given out by
// now. It is the time in microseconds, plus a margin for a wrong clock: a counter begins at zero or at an earlier
// floor, and rises less than once a microsecond.
func CounterFloor(now time.Time) uint64 { return uint64(max(now.Add(floorMargin).UnixMicro(), 0)) }
