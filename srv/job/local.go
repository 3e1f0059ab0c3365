package job

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage/command"
)

// This file keeps the records of local volumes (docs/design/volumes.md#local-volumes).

const onlyRoot = "it may hold another user's files, so only root, outside of tasks, on a full member and with admin " +
	"on /dc/jobs, may use or remove it"

func (t *term) setLocal(ctx context.Context, v *work.LocalVolume, state work.LocalVolume_State) error {
	v = proto.CloneOf(v)
	v.State = state
	c := &command.JobsCommand{Op: &command.JobsCommand_Local{Local: v}}
	_, err := t.do(replica.Freeing(ctx), t.replica.NewID(), c)
	return err
}

// openLocal makes an attempt the holder of its local volumes, and pins those that are new to its node.
func (t *term) openLocal(ctx context.Context, node uint64, r *dcpb.JobsOpenVolumesRequest) (*dcpb.JobsVolumes, error) {
	var wanted []*work.LocalVolume
	err := t.confirmed(ctx, func() error {
		q, err := t.volumeRequestLocked(node, r)
		if err != nil {
			return err
		}
		cell := t.broker.Cell
		j, n := cell.Job(r.Job), cell.Node(node)
		version := j.Versions[j.Tasks[r.Task].Version]
		for _, key := range version.LocalKeys(r.Task) {
			was := cell.Local(key)
			if was.GetByRoot() && !version.Record.AnyLocal {
				return dc.Errorf(dc.Denied, "", "", "local volume %s: %s", was.Label(key.UID), onlyRoot)
			}
			if was == nil && cell.Local(work.RecoveryHold) != nil { // the task was placed before the recovery
				return dc.Errorf(dc.Busy, "", "", "%s", key.HeldBack())
			}
			if was == nil && countLocals(n, key.UID)+len(wanted) >= dc.MaxLocalVolumes {
				return dc.Errorf(dc.NoSpace, "", "", "user %d has %d local volumes on this node (MaxLocalVolumes); "+
					"remove some with dcctl volume rm", key.UID, dc.MaxLocalVolumes)
			}
			wanted = append(wanted, &work.LocalVolume{
				Uid: key.UID, JobName: key.Job, Index: key.Index, Name: key.Name, Node: node, NodeName: q.holder.Node,
				Job: r.Job, Task: r.Task, Fence: r.Fence, ByRoot: was.GetByRoot() || version.Record.ByRoot,
			})
		}
		return nil
	})
	state := work.LocalVolume_NEW
	if r.Made {
		state = work.LocalVolume_MADE
	}
	for _, v := range wanted {
		if err == nil {
			err = t.setLocal(ctx, v, state)
		}
	}
	if err != nil {
		return nil, err
	}
	reply := &dcpb.JobsVolumes{}
	return reply, t.confirmed(ctx, func() error {
		for _, v := range wanted {
			now := t.broker.Cell.Local(v.Key())
			if now.GetFence() != r.Fence {
				return dc.Errorf(dc.Stale, "job.volumes", "", "the attempt is not on this node")
			}
			reply.Local = append(reply.Local, now)
		}
		return nil
	})
}

func countLocals(n *scheduler.Node, uid uint32) (count int) {
	for _, v := range n.Locals {
		if v.Uid == uid {
			count++
		}
	}
	return count
}

// removedOn lists some of the volumes that a node is to delete.
func removedOn(n *scheduler.Node) (all []*work.LocalVolume) {
	for _, v := range n.Locals {
		if v.State == work.LocalVolume_REMOVED && len(all) < volumesPage {
			all = append(all, v)
		}
	}
	return all
}

// forgetDeleted drops the records of removed volumes that their node has deleted. What fails is told again.
func (t *term) forgetDeleted(ctx context.Context, node uint64, ids []uint64) {
	if len(ids) == 0 {
		return
	}
	var v *work.LocalVolume
	t.lock()
	if n := t.broker.Cell.Node(node); n != nil {
		for _, id := range ids {
			if n.Locals[id].GetState() == work.LocalVolume_REMOVED {
				v = n.Locals[id]
			}
		}
	}
	t.mu.Unlock()
	if v != nil { // one for each heartbeat, which must not be late; the change of its orders brings the next at once
		_ = t.setLocal(ctx, v, work.LocalVolume_GONE)
	}
}

func (c *Config) admitLocal(p dc.Principal, verb dc.Verb, v *work.LocalVolume) error {
	if verb == dc.VerbWrite && v.ByRoot && !c.mayBeAnybody(p) {
		return dc.Errorf(dc.Denied, "", "", onlyRoot)
	}
	return c.admitVolume(p, verb, &work.Volume{Uid: v.Uid, JobName: v.JobName})
}

// listLocal returns a page of the local volumes that the caller may see, from an id on.
func (s *Service) listLocal(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsVolumes, error) {
	t, p, err := s.admit("job.volumes", q.Header)
	if err != nil {
		return nil, err
	}
	list := &dcpb.JobsVolumes{}
	return list, t.confirmed(ctx, func() error {
		for v := range t.broker.Cell.Locals() {
			if v.Id >= q.From && s.cfg.admitLocal(p, dc.VerbRead, v) == nil {
				list.Local = append(list.Local, v)
			}
		}
		slices.SortFunc(list.Local, func(a, b *work.LocalVolume) int { return cmp.Compare(a.Id, b.Id) })
		list.Local = list.Local[:min(len(list.Local), dc.MaxScanPage)]
		for i, v := range list.Local {
			list.Local[i] = proto.CloneOf(v)
			list.Local[i].Status = t.statusLocked(v)
		}
		return nil
	})
}

func (t *term) statusLocked(v *work.LocalVolume) string {
	j := t.broker.Cell.Job(v.Job)
	switch {
	case t.cfg.isRemoved(v.Node):
		return "lost"
	case v.State == work.LocalVolume_REMOVED:
		return "removing"
	case j != nil && j.Tasks[v.Task].Active() && j.Tasks[v.Task].Fence == v.Fence:
		return "held"
	}
	return "free"
}

func (c *Config) isRemoved(node uint64) bool {
	m, _ := c.Member(dc.NodeID(node))
	return m.Removed || c.Former(dc.NodeID(node))
}

// removeLocal unpins a volume, and has its node delete it.
func (t *term) removeLocal(ctx context.Context, p dc.Principal, label string) error {
	const op = "volume.rm"
	var found []*work.LocalVolume // with earlier ones of that name that are being removed
	err := t.confirmed(ctx, func() error {
		for v := range t.broker.Cell.Locals() {
			if v.Label(p.UID) == label && t.cfg.admitLocal(p, dc.VerbRead, v) == nil {
				found = append(found, v)
			}
		}
		return nil
	})
	if err == nil && len(found) == 0 {
		err = dc.Errorf(dc.NotFound, "", "", "there is no such volume; see dcctl volume ls")
	}
	for _, v := range found {
		state := work.LocalVolume_REMOVED
		if t.cfg.isRemoved(v.Node) {
			state = work.LocalVolume_GONE
		}
		if err = cmp.Or(err, t.cfg.admitLocal(p, dc.VerbWrite, v)); err == nil {
			err = t.setLocal(ctx, v, state)
		}
	}
	return dc.Wrap(err, op, label)
}
