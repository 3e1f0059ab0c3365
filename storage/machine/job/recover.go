package job

import (
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/internal/codec"
)

// skippedJobs is how many job ids [Recover] leaves out. Jobs without a name are called by their ids, so they stay
// small.
const skippedJobs = 1000

// Recover edits a state that may have lost its latest entries. Later fencing tokens are above floor.
func Recover(tx storage.Tx, floor uint64) {
	s := newStep(tx)
	s.begin()
	s.state.LastFence, s.state.Revision = max(s.state.LastFence, floor), max(s.state.Revision, floor)
	s.state.LastJob += skippedJobs
	s.write()
}

// RecordedVolume returns the record of a local volume, or nil.
func RecordedVolume(r storage.Reader, like *work.LocalVolume) *work.LocalVolume {
	return load[work.LocalVolume](r, localKey(like))
}

// RecoverVolumes records the local volumes that were found on the nodes' disks, and that such a state does not know.
// found has the highest id first. Of several with one name the latest counts, and no directory is ordered deleted.
func RecoverVolumes(tx storage.Tx, found []*work.LocalVolume) (recorded, replaced []*work.LocalVolume) {
	known := map[uint64]*work.LocalVolume{}
	for _, v := range localVolumes(tx) {
		known[v.Id] = v
	}
	for _, v := range found {
		if was := known[v.Id]; was != nil {
			if was.State < work.LocalVolume_REMOVED && load[work.LocalVolume](tx, localKey(was)).GetId() != v.Id {
				replaced = append(replaced, v)
			}
			continue
		}
		if load[work.LocalVolume](tx, localKey(v)).GetId() >= v.Id {
			replaced = append(replaced, v)
			continue
		}
		if Node(tx, v.Node) == nil { // its registration is lost too
			tx.Set(key(rowNode, v.Node), codec.Encode(&work.Node{Id: v.Node, Name: v.NodeName}))
		}
		v.State = work.LocalVolume_MADE
		tx.Set(localKey(v), codec.Encode(v))
		recorded = append(recorded, v)
	}
	return recorded, replaced
}
