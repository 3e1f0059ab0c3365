package job

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// This file gives disks to attempts and their images to nodes (docs/design/volumes.md#disks).

// AttachDisk makes the calling node the only writer of an image, if the attempt holds that disk there.
func (s *Service) AttachDisk(ctx context.Context, r *dcpb.JobsAttachDiskRequest) (*dcpb.JobsDiskToken, error) {
	t, node, err := s.agent(opAttach, r.Header)
	if err != nil {
		return nil, err
	}
	if err := t.confirmHolder(ctx, node, r); err != nil { // others learn nothing about the inode
		return nil, err
	}
	worker, err := s.cfg.isWorker(node)
	if err != nil {
		return nil, err
	}
	for ctx.Err() == nil {
		// The token is read before the holder is confirmed. However late this call then arrives, a successor has
		// either changed the token, or will do so afterwards.
		image, err := s.cfg.Files.StatImage(ctx, file.Ino(r.Image))
		if err == nil {
			err = t.confirmHolder(ctx, node, r)
		}
		if err == nil {
			image, err = s.cfg.Files.AttachDisk(ctx, file.Ino(r.Image), image.Disk.Token, dc.NodeID(node), worker)
		}
		if err == nil {
			return &dcpb.JobsDiskToken{Token: image.Disk.Token}, nil
		}
		if !errors.Is(err, dc.Conflict) {
			return nil, err
		}
	}
	return nil, dc.Errorf(dc.Unavailable, opAttach, "", "%w", ctx.Err())
}

const opAttach = "job.attach"

func (t *term) confirmHolder(ctx context.Context, node uint64, r *dcpb.JobsAttachDiskRequest) error {
	t.lock()
	dirs := slices.Clone(t.broker.Cell.HeldDisks(r.Fence))
	t.mu.Unlock()
	return t.replica.View(ctx, func(rd storage.Reader) error {
		task := job.Attempt(rd, r.Job, r.Task, r.Fence)
		if task == nil || task.Node != node || r.Fence <= job.Node(rd, node).GetLostThrough() {
			return dc.Errorf(dc.Denied, opAttach, "", "the attempt is not on this node")
		}
		if !slices.ContainsFunc(dirs, func(dir uint64) bool { return job.Disk(rd, dir).GetImage() == r.Image }) {
			return dc.Errorf(dc.Denied, opAttach, "", "the attempt does not hold that disk")
		}
		return nil
	})
}

func (c *Config) isWorker(node uint64) (bool, error) {
	m, listed := c.Member(dc.NodeID(node))
	if !listed {
		return false, dc.Errorf(dc.Unavailable, "job.volumes", "", "the leader's map does not have this node yet")
	}
	return m.Worker, nil
}

// noteDisk tells the scheduler where a source of a job has led. v is nil if the job cannot use it.
func (t *term) noteDisk(q *volumeRequest, source work.Source, v *work.Volume) {
	t.lock()
	defer t.mu.Unlock()
	found := scheduler.FoundDisk{Dir: v.GetIno(), Untrusted: v.GetUntrusted()}
	if j := t.broker.Cell.Job(q.holder.Job); j != nil && t.broker.NoteDisk(j, jobspec.DataPath+source.Path, found) {
		chans.Wake(t.changed)
	}
}

// awaitDisk returns the record with which the attempt can take v, its nth source. If it cannot yet, it waits briefly
// and returns dc.Again.
func (t *term) awaitDisk(ctx context.Context, q *volumeRequest, nth int, v *work.Volume) (*work.Volume, error) {
	worker, err := t.cfg.isWorker(q.node)
	if err != nil {
		return nil, err
	}
	want := &work.Volume{Ino: v.Ino, Path: v.Path, Dir: true, Image: v.Image, Node: v.Node}
	want.Holders = []*work.DiskHolder{{
		Job: v.Job, Task: v.Task, Fence: v.Fence, JobName: v.JobName, Uid: v.Uid,
		Volume: q.positions[nth], Exclusive: q.sources[nth].Exclusive,
	}}
	var now *work.Volume
	var rival *work.DiskHolder
	err = t.replica.View(ctx, func(rd storage.Reader) error {
		now, rival = job.Disk(rd, v.Ino), job.DiskRival(rd, want)
		return nil
	})
	if err != nil {
		return nil, err
	}
	var why string
	var news <-chan struct{}
	switch {
	case rival != nil:
		why = t.describeRival(q, rival, now, want)
		t.lock()
		news = t.jobNews.of(rival.Job)
		t.mu.Unlock()
	case v.Untrusted && !worker:
		why = fmt.Sprintf("a worker has held it, so it needs a worker that can take the task, or an administrator's "+
			"`dcctl volume trust %s`", v.Path)
	default:
		return want, t.awaitRollback(ctx, q, v)
	}
	why = fmt.Sprintf("waits for the disk %s%s: %s", jobspec.DataPath, q.sources[nth].Path, why)
	t.noteWait(q, why)
	t.await(ctx, news, holdFor/2)
	return nil, dc.Errorf(dc.Again, "job.volumes", "", "the task %s", why)
}

func (t *term) describeRival(q *volumeRequest, h *work.DiskHolder, now, want *work.Volume) string {
	who := "a task of another job on " + now.Node
	if h.Job == q.holder.Job || t.cfg.Auth.Rules().Decide(q.who, dc.VerbRead, pathOf(h.JobName), false).Allow {
		who = describeHolder(asHeldBy(now, h))
	}
	switch {
	case now.Image != want.Image:
		return who + " holds an earlier image of that directory"
	case now.Node == want.Node:
		return who + " holds it exclusively"
	}
	return who + " holds it"
}

// asHeldBy describes a disk with one of its holders. It has no fencing token, so that no holder may roll it back.
func asHeldBy(v *work.Volume, h *work.DiskHolder) *work.Volume {
	return &work.Volume{
		Ino: v.Ino, Path: v.Path, Dir: true, Image: v.Image, Node: v.Node,
		Job: h.Job, Task: h.Task, JobName: h.JobName, Uid: h.Uid,
	}
}
