package leaseclock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Now returns the time since boot, including suspends (CLOCK_BOOTTIME). All processes of a machine read the same.
func Now() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("clock_gettime: " + err.Error()) // cannot fail with this clock on Linux
	}
	return time.Duration(ts.Nano())
}

// Usable returns the part of a lease on which its holder may rely.
func Usable(length time.Duration) time.Duration { return length - length/8 }

// Valid tells whether a holder's deadline is still ahead, where that is a time.Time. It also asks the wall clock,
// because the monotonic one stops while the machine is suspended.
func Valid(until time.Time) bool {
	now := time.Now()
	return now.Before(until) && now.Round(0).Before(until)
}
