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

	volumeInodes     = ofNode("dc_volume_inodes", "Files and directories that a disk can have.", "source")
	volumeUsedInodes = ofNode("dc_volume_used_inodes", "Files and directories that it has.", "source")
)

// volumes observes the disks of tasks that are mounted on this node.
func (ob *observer) volumes(o *observation) {
	report := func(source string, sizeBytes, usedBytes, inodes, usedInodes int64) {
		source = labelValue(source)
		o.add(volumeSize, float64(sizeBytes), source)
		o.add(volumeUsed, float64(usedBytes), source)
		if inodes > 0 {
			o.add(volumeInodes, float64(inodes), source)
			o.add(volumeUsedInodes, float64(usedInodes), source)
		}
		var text string
		switch {
		case usedBytes*100 >= sizeBytes*volumeFullPercent:
			text = fmt.Sprintf("its files take %d of %d MiB", usedBytes/dc.MiB, sizeBytes/dc.MiB)
		case inodes > 0 && usedInodes*100 >= inodes*volumeFullPercent:
			text = fmt.Sprintf("its files take %d of %d inodes", usedInodes, inodes)
		default:
			return
		}
		ob.raise(o, 0, alert(Warning, "volume-filling", source, text,
			"delete files on it, or submit its job with a larger `disk`"))
	}
	if ob.cfg.VolumeUse != nil {
		ob.cfg.VolumeUse(report)
	} else if ob.cfg.Volumes != nil {
		ob.cfg.Volumes(func(source string, sizeBytes, usedBytes int64) { report(source, sizeBytes, usedBytes, 0, 0) })
	}
}
