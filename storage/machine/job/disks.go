package job

import (
	"iter"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// This file keeps the records of disks (docs/design/volumes.md#disks).

// Disk returns the record of the disk in a directory; nil if there is none.
func Disk(r storage.Reader, dir uint64) *work.Volume { return load[work.Volume](r, key(rowDisk, dir)) }

// Disks yields the disks in the order of their directories' inodes, from one on.
func Disks(r storage.Reader, from uint64) iter.Seq[*work.Volume] { return volumeRows(r, rowDisk, from) }

// Holds tells whether a holder is still on its node. Once false, it stays false.
func Holds(r storage.Reader, h *work.DiskHolder) bool {
	return Attempt(r, h.Job, h.Task, h.Fence) != nil
}

// DiskHeld tells whether any holder of a disk, which may be nil, is still on its node.
func DiskHeld(r storage.Reader, v *work.Volume) bool {
	return slices.ContainsFunc(v.GetHolders(), func(h *work.DiskHolder) bool { return Holds(r, h) })
}

// DiskRival returns a holder that keeps the one holder in want from getting that disk; nil if there is none. That is
// any on another node or of another image, and an exclusive one if want's is exclusive too.
func DiskRival(r storage.Reader, want *work.Volume) *work.DiskHolder {
	now, asker := Disk(r, want.Ino), want.Holders[0]
	node := Attempt(r, asker.Job, asker.Task, asker.Fence).GetNode()
	for _, h := range now.GetHolders() {
		t := Attempt(r, h.Job, h.Task, h.Fence)
		if t == nil || h.Fence == asker.Fence {
			continue
		}
		if t.Node != node || now.Image != want.Image || h.Exclusive && asker.Exclusive {
			return h
		}
	}
	return nil
}

func (s *step) admitDisks(c *command.JobsVolumes) error {
	for _, v := range c.TakeDisks {
		if !DiskHeld(s, v) || DiskRival(s, v) != nil {
			return dc.Errorf(dc.Again, "job.volumes", "", "another task has taken the disk, or this one has ended")
		}
	}
	for _, v := range c.ForgetDisks {
		if DiskHeld(s, Disk(s, v.Ino)) {
			return dc.Errorf(dc.Busy, "job.volumes", "", "a task holds the disk; stop its job first")
		}
	}
	return nil
}

func (s *step) changeDisks(c *command.JobsVolumes) {
	for _, v := range c.ForgetDisks {
		if Disk(s, v.Ino).GetImage() == v.Image {
			s.Delete(key(rowDisk, v.Ino))
		}
	}
	for _, v := range c.TakeDisks {
		s.takeDisk(v)
	}
}

// takeDisk adds a holder. Of those that have left it keeps the latest of each user, who goes on seeing the disk.
func (s *step) takeDisk(v *work.Volume) {
	asker := v.Holders[0]
	s.change.Disks = append(s.change.Disks, &work.Volume{Ino: v.Ino, Holders: []*work.DiskHolder{asker}})
	users := map[uint32]bool{asker.Uid: true}
	for _, h := range slices.Backward(Disk(s, v.Ino).GetHolders()) {
		repeated := h.Fence == asker.Fence && h.Volume == asker.Volume
		if !repeated && (!users[h.Uid] || Holds(s, h)) {
			v.Holders, users[h.Uid] = append(v.Holders, h), true
		}
	}
	slices.Reverse(v.Holders)
	s.Set(key(rowDisk, v.Ino), codec.Encode(v))
}
