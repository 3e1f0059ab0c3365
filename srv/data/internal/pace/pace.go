package pace

import (
	"time"

	"missingos/srv/dc"
)

const (
	// DiskRate is what one disk may send, and receive, in a second. It is also the least rate of a node.
	DiskRate = 32 * dc.MiB
	// Every is how often the rate is adjusted. The leaders need a few seconds to follow it.
	Every = 5 * time.Second

	// busyTarget is the part of the time for which disks may be busy. Beyond it, requests begin to queue up.
	busyTarget = 0.5
	// linkShare is the part of its link that a node uses at most, as a divisor.
	linkShare = 4
	// leastShare is the part of its full rate that a busy node keeps, as a divisor. Repair must end some day.
	leastShare = 4
)

// A Load describes a node over the last interval.
type Load struct {
	Disks    int     // that take blocks
	Busy     float64 // the mean part of the time for which they had a request; 1 if it is not known
	LinkRate int64   // bytes a second; 0 if it is not known
}

// Next gives a node's rate in bytes a second after an interval at rate, which is 0 at first.
func Next(rate int64, l Load) int64 {
	most := int64(l.Disks) * DiskRate
	if l.LinkRate > 0 {
		most = min(most, l.LinkRate/linkShare)
	}
	if l.Busy > busyTarget {
		rate = int64(float64(rate) * busyTarget / l.Busy)
	} else {
		rate += most / 16
	}
	return max(min(rate, most), most/leastShare, DiskRate)
}
