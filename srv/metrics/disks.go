package metrics

import (
	"cmp"
	"fmt"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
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
	disks := ob.cfg.Disks()
	ob.checkStores(o, disks)
	for i, d := range disks {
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
			if isFilling(d.Inodes-d.FreeInodes, d.Inodes) {
				ob.raise(o, 0, alert(Warning, "inodes-filling", subject,
					fmt.Sprintf("%d of its filesystem's %d inodes are free", d.FreeInodes, d.Inodes),
					"delete files on that filesystem, or enlarge it"))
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

// spaceAlert is an alert about the node's own drive, which names what takes its space.
func (ob *observer) spaceAlert(severity Severity, name, problem string) *dcpb.MetricsAlert {
	users, action := ob.env.SpaceUsage.Describe()
	if users != "" {
		problem += "; " + users
	}
	action = cmp.Or(action, "delete files, rows or messages")
	return alert(severity, name, ob.env.Name, problem, action+"; or enlarge the disk, or add a node")
}

// checkStores checks the room for blocks on all disks together. That ends before the node is full.
func (ob *observer) checkStores(o *observation, disks []block.DiskStatus) {
	var taking int
	var mostFree, used, limit int64
	for _, d := range disks {
		if d.State == block.DiskOK {
			taking, mostFree, used, limit = taking+1, max(mostFree, d.Free), used+d.Bytes, limit+d.LimitBytes
		}
	}
	problem, action := fmt.Sprintf("blocks take %d MiB", used/dc.MiB), "delete files, or add a disk or a node"
	if limit > 0 {
		problem = fmt.Sprintf("blocks take %d of the %d MiB that --store-size allows", used/dc.MiB, limit/dc.MiB)
		action = "delete files, raise `dcd run --store-size`, or add a disk or a node"
	}
	switch {
	case taking == 0 || ob.env.Disk().Shortage != "": // those have alerts of their own
	case mostFree <= dc.MaxBlockBytes:
		problem += ", and there is no space for more"
		if limit == 0 || limit-used > dc.MaxBlockBytes*int64(taking) { // a drive is full, and perhaps not of blocks
			if users, first := ob.env.SpaceUsage.Describe(); users != "" {
				problem, action = problem+"; on the node's own drive, "+users, first+"; or add a disk or a node"
			}
		}
		ob.raise(o, 0, alert(Critical, "store-full", ob.env.Name, problem, action))
	case isFilling(used, limit):
		ob.raise(o, 0, alert(Warning, "store-filling", ob.env.Name, problem, action))
	}
}
