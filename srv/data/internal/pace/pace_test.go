package pace

import (
	"testing"
	"time"

	"github.com/prometheus/procfs/blockdevice"
	"golang.org/x/sys/unix"
)

func TestTheRateFollowsDisksLoadAndLink(t *testing.T) {
	for load, want := range map[Load]int64{
		{}:                          DiskRate,
		{Disks: 1, Busy: 1}:         DiskRate,
		{Disks: 8}:                  8 * DiskRate,
		{Disks: 8, Busy: 0.9}:       2 * DiskRate,
		{Disks: 8, LinkRate: 125e6}: DiskRate,
		{Disks: 8, LinkRate: 400e6}: 100e6,
	} {
		for _, rate := range []int64{0, 100 * DiskRate} {
			for range 20 {
				rate = Next(rate, load)
			}
			if rate != want {
				t.Errorf("%+v: got %d, want %d", load, rate, want)
			}
		}
	}
}

func TestOnlyTheDisksOfBlocksCount(t *testing.T) {
	var m Meter
	if got := m.Measure([]string{t.TempDir(), t.TempDir()}).Disks; got != 1 {
		t.Errorf("two directories on one filesystem are %d disks", got)
	}
	stats := func(busyMs ...uint64) []blockdevice.Diskstats {
		all := make([]blockdevice.Diskstats, len(busyMs))
		for i, ms := range busyMs {
			all[i].MinorNumber, all[i].IOsTotalTicks = uint32(i), ms
		}
		return all
	}
	ours, now := map[uint64]bool{unix.Mkdev(0, 0): true, unix.Mkdev(0, 1): true}, time.Now()
	m.busy(ours, stats(100, 100, 100), now)
	if got := m.busy(ours, stats(600, 100, 1100), now.Add(time.Second)); got != 0.25 {
		t.Errorf("got %v, want 0.25", got)
	}
}
