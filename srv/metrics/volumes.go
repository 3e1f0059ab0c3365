package metrics

import (
	"fmt"

	"missingos/srv/dc"
)

// volumeFullPercent is the use of a disk from which it is an alert.
const volumeFullPercent = 90

var (
	volumeSize = ofNode("dc_volume_size_bytes", "Space for files on a volume that is a disk.", "source")
	volumeUsed = ofNode("dc_volume_used_bytes", "Space that its files take.", "source")
)

// volumes observes the disks of tasks that are mounted on this node.
func (ob *observer) volumes(o *observation) {
	if ob.cfg.Volumes == nil {
		return
	}
	ob.cfg.Volumes(func(source string, sizeBytes, usedBytes int64) {
		source = labelValue(source)
		o.add(volumeSize, float64(sizeBytes), source)
		o.add(volumeUsed, float64(usedBytes), source)
		if usedBytes*100 >= sizeBytes*volumeFullPercent {
			ob.raise(o, 0, alert(Warning, "volume-filling", source,
				fmt.Sprintf("its files take %d of %d MiB", usedBytes/dc.MiB, sizeBytes/dc.MiB),
				"delete files on it, or submit its job with a larger `disk`"))
		}
	})
}
