package job

import (
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

func localKey(v *work.LocalVolume) []byte {
	k := tuple.AppendString(key(rowLocal, uint64(v.Uid)), v.JobName)
	return tuple.AppendString(tuple.AppendUint(k, uint64(v.Index)), v.Name)
}

func localVolumes(r storage.Reader) (all []*work.LocalVolume) {
	for _, row := range []byte{rowLocal, rowRemoved} {
		for _, value := range r.Scan(under(key(row))) {
			all = append(all, decode[work.LocalVolume](value))
		}
	}
	return all
}

// local moves a local volume to the state in v. Repeating a command changes nothing.
func (s *step) local(v *work.LocalVolume) error {
	const op = "job.volumes"
	was := load[work.LocalVolume](s, localKey(v))
	switch v.State {
	case work.LocalVolume_NEW, work.LocalVolume_MADE:
		if Attempt(s, v.Job, v.Task, v.Fence).GetNode() != v.Node {
			return dc.Errorf(dc.Stale, op, "", "the attempt is not on this node")
		}
		if was.GetNode() != v.Node && (was != nil || v.State == work.LocalVolume_MADE) {
			return dc.Errorf(dc.Stale, op, "", "the local volume %s is not on this node", v.Name)
		}
		if v.Id = s.state.Revision + 1; was != nil {
			v.Id, v.State = was.Id, max(v.State, was.State)
		}
		s.Set(localKey(v), codec.Encode(v))
	case work.LocalVolume_REMOVED, work.LocalVolume_GONE:
		if was.GetId() == v.Id {
			if Attempt(s, was.Job, was.Task, was.Fence) != nil {
				return dc.Errorf(dc.Busy, op, "", "task %d of job %s holds it; stop that job first",
					was.Task, was.JobName)
			}
			s.Delete(localKey(v))
		} else if _, removed := s.Get(key(rowRemoved, v.Id)); !removed {
			return nil
		}
		if s.Delete(key(rowRemoved, v.Id)); v.State == work.LocalVolume_REMOVED {
			s.Set(key(rowRemoved, v.Id), codec.Encode(v))
		}
	}
	s.change.Locals = append(s.change.Locals, v)
	return nil
}
