package work

import "strconv"

// A Resource is something that nodes have and tasks take.
type Resource int

// The resources, in the order in which they are stored.
const (
	CPU    Resource = iota // thousandths of a core
	Memory                 // MiB
	Disk                   // MiB
	GPU
	Slots // one a task
	Resources
)

func (r Resource) String() string { return [...]string{"cpu", "memory", "disk", "gpu", "tasks"}[r] }

// Format writes n of r as a spec does.
func (r Resource) Format(n int64) string {
	switch {
	case r == CPU:
		return strconv.FormatFloat(float64(n)/1000, 'f', -1, 64)
	case r > Disk || n == 0:
		return strconv.FormatInt(n, 10)
	case n%1024 == 0:
		return strconv.FormatInt(n/1024, 10) + "G"
	}
	return strconv.FormatInt(n, 10) + "M"
}

// An Amount is so much of each resource.
type Amount [Resources]int64

// AmountOf reads a stored amount.
func AmountOf(stored []int64) (a Amount) {
	copy(a[:], stored)
	return a
}

// Slice is the stored form.
func (a Amount) Slice() []int64 { return a[:] }

// Add adds n times b; n may be negative.
func (a *Amount) Add(n int64, b Amount) {
	for r := range a {
		a[r] += n * b[r]
	}
}

// Covers tells whether a has at least need of everything.
func (a *Amount) Covers(need *Amount) bool {
	return a[CPU] >= need[CPU] && a[Memory] >= need[Memory] && a[Disk] >= need[Disk] && a[GPU] >= need[GPU] && a[Slots] >= need[Slots]
}

// Share is the greatest fraction that a has of any resource of whole: the dominant share (Ghodsi et al., NSDI 2011).
func (a Amount) Share(whole Amount) (share float64) {
	for r := range a {
		if whole[r] > 0 {
			share = max(share, float64(a[r])/float64(whole[r]))
		}
	}
	return share
}
