package metrics

import (
	"fmt"

	"missingos/srv/dc"
	"missingos/storage/block"
)

var (
	storeSize   = ofNode("dc_store_size_bytes", "Size of the filesystem of a disk that holds blocks.", "dir")
	storeUsed   = ofNode("dc_store_used_bytes", "Size of the blocks on the disk.", "dir")
	storeFree   = ofNode("dc_store_free_bytes", "Space on the disk that blocks may still take.", "dir")
	storeFailed = ofNode("dc_store_failed", "1 if the disk has failed, hangs, is missing or is not open yet.", "dir")
)

// disks observes the disks that hold blocks. The node's own comes first, and has alerts of its own.
func (ob *observer) disks(o *observation) {
	if ob.cfg.Disks == nil || ob.env.Worker {
		return
	}
	for i, d := range ob.cfg.Disks() {
		dir := labelValue(d.Dir)
		subject := ob.env.Name + ":" + dir
		if d.State.Working() {
			o.add(storeFailed, 0, dir)
			o.add(storeSize, float64(d.Size), dir)
			o.add(storeUsed, float64(d.Bytes), dir)
			o.add(storeFree, float64(d.Free), dir)
			if d.Problem != nil {
				ob.raise(o, settleTime, alert(Warning, "drain-stalled", subject, labelValue(d.Problem.Error()),
					"add a disk or free space there, or run `dcctl disk undrain`"))
			}
			if i > 0 && d.State == block.DiskOK && d.Free <= d.Total/20 {
				ob.raise(o, 0, alert(Warning, "disk-filling", subject,
					fmt.Sprintf("it has room for %d MiB of blocks", d.Free/dc.MiB), "delete files, or add a disk"))
			}
			continue
		}
		o.add(storeFailed, 1, dir)
		problem := fmt.Sprintf("the disk is %s, so its blocks are copied from other nodes", d.State)
		if d.Problem != nil {
			problem += ": " + labelValue(d.Problem.Error())
		}
		ob.raise(o, 0, alert(Critical, "disk-failed", subject, problem,
			"check the disk and its mount; to replace it, run `dcctl disk rm` and `dcctl disk add` on "+ob.env.Name))
	}
}
