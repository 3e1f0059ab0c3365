package job

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
)

// Files is what volumes need of /dc/data (docs/design/volumes.md).
type Files struct {
	// Resolve finds or creates a source, and the image of a disk, as ctx's principal.
	Resolve func(context.Context, work.Source) (*work.Volume, error)
	// Find, if set, looks at a source as this node's daemon, and creates nothing.
	Find func(ctx context.Context, path string) (FoundSource, error)
	// FirstBelow, if set, returns the first of some volumes that lies below top, or nil.
	FirstBelow func(ctx context.Context, top *work.Volume, volumes []*work.Volume) (*work.Volume, error)
	// Locate, if set, adds to Above the directories in which each volume lies now. It stops at the first error.
	Locate func(context.Context, []*work.Volume) error
	// RaiseFences returns when every data group refuses the tokens below these.
	RaiseFences func(context.Context, []dc.Fence) error
	// RollingBack, if set, tells whether a rollback is changing a volume.
	RollingBack func(context.Context, *work.Volume) (bool, error)
	// SnapshotStays returns dc.Again if a snapshot that Resolve has found is being dropped, or is gone.
	SnapshotStays func(context.Context, *work.Volume) error
	// StatImage reads the attributes of a disk's image. AttachDisk gives it to a node, or returns dc.Conflict if its
	// token is no longer was. Both act as this node's daemon.
	StatImage  func(context.Context, file.Ino) (file.Attr, error)
	AttachDisk func(ctx context.Context, image file.Ino, was uint64, node dc.NodeID, worker bool) (file.Attr, error)
	// OwnDir creates a directory for a user, or checks that it is theirs. FS reads as ctx's principal. Both are for the
	// stores of images.
	OwnDir func(ctx context.Context, path string, uid, gid, mode uint32) error
	FS     func(context.Context) fs.FS
	// Stat finds a path as ctx's principal.
	Stat func(ctx context.Context, path string) (file.Attr, error)
}

const (
	// sweepVolumesEvery is how often the records of jobs that no longer exist are removed.
	sweepVolumesEvery = 10 * time.Minute
	// waitShownFor is how long why shows a wait. The task's node asks again long before.
	waitShownFor = 15 * time.Second
)

// A volumeWait says why an attempt does not have its volumes yet.
type volumeWait struct {
	why string
	at  time.Time
}

// A volumeRequest is what an attempt needs.
type volumeRequest struct {
	holder    *work.Volume // the fields that describe the attempt
	who       dc.Principal
	node      uint64
	version   uint32
	sources   []work.Source
	positions []uint32 // of the sources among the volumes of the spec
}

// OpenVolumes finds the volumes of an attempt, and makes it the holder of the exclusive ones and the disks. After a
// short wait it returns dc.Again while another task holds one.
func (s *Service) OpenVolumes(ctx context.Context, r *dcpb.JobsOpenVolumesRequest) (*dcpb.JobsVolumes, error) {
	const op = "job.volumes"
	t, node, err := s.agent(op, r.Header)
	if err != nil {
		return nil, err
	}
	if r.Local {
		return t.openLocal(ctx, node, r)
	}
	if s.cfg.Files.Resolve == nil {
		return nil, dc.Errorf(dc.Unsupported, op, "", "the leader has no /dc/data")
	}
	var q *volumeRequest
	if err := t.confirmed(ctx, func() (err error) { q, err = t.volumeRequestLocked(node, r); return err }); err != nil {
		return nil, err
	}
	volumes, err := t.openVolumes(ctx, q)
	if ctx.Err() != nil || errors.Is(err, dc.Unavailable) {
		t.noteWait(q, "waits for /dc/data: every data group must answer before it gets its volumes")
	}
	if err != nil {
		return nil, err
	}
	t.lock()
	defer t.mu.Unlock()
	delete(t.volumeWaits, r.Fence)
	return &dcpb.JobsVolumes{Volumes: volumes}, nil
}

func (t *term) volumeRequestLocked(node uint64, r *dcpb.JobsOpenVolumesRequest) (*volumeRequest, error) {
	n, j := t.broker.Cell.Node(node), t.broker.Cell.Job(r.Job)
	var task *work.Task
	if j != nil && int(r.Task) < len(j.Tasks) {
		task = j.Tasks[r.Task]
	}
	if !task.Active() || task.Fence != r.Fence || task.Node != node {
		return nil, dc.Errorf(dc.Denied, "job.volumes", "", "the attempt is not on this node")
	}
	version := j.Versions[task.Version]
	q := &volumeRequest{node: node, who: placed(t.cfg.Auth.Rules(), version).Principal(), holder: &work.Volume{
		Job: j.Id, Task: r.Task, Fence: r.Fence, JobName: j.Name, Uid: j.Owner.GetUid(), Node: n.Name,
	}}
	q.version = task.Version
	env := sourceVariables(j, version, r.Task, n.Name)
	uid := q.who.UID
	if version.Record.ByRoot { // otherwise the node has no say in it
		uid = r.User.GetUid()
	}
	for i, v := range version.Volumes {
		if v.Source != "" {
			q.sources = append(q.sources, work.Source{
				Path: strings.TrimPrefix(v.SourceFor(env), jobspec.DataPath), ReadOnly: v.ReadOnly,
				Exclusive: v.Exclusive, UID: uid, GID: r.User.GetGid(), Groups: r.User.GetGroups(),
				Disk: v.DiskMiB > 0, Ino: v.Ino, Snapshot: v.IsSnapshot(),
			})
			q.positions = append(q.positions, uint32(i))
		}
	}
	return q, nil
}

func sourceVariables(j *scheduler.Job, version *scheduler.Version, task uint32, node string) map[string]string {
	index := version.Index(task)
	if slow := j.Stages.BackupOf(task); slow != 0 {
		index = int(slow)
	}
	return map[string]string{"DC_INDEX": strconv.Itoa(index), "DC_JOB": j.Name, "DC_NODE": node}
}

func (t *term) openVolumes(ctx context.Context, q *volumeRequest) ([]*work.Volume, error) {
	if err := t.awaitSources(ctx, q); err != nil {
		return nil, err
	}
	all, err := t.resolveVolumes(ctx, q)
	if err != nil {
		return nil, err
	}
	if err := t.readSnapshots(ctx, q, all); err != nil {
		return nil, err
	}
	var earlier []*work.Volume
	take := &command.JobsVolumes{} // all at once, so that no task holds one while it waits for another
	for i, v := range all {
		source := q.sources[i]
		if source.Snapshot {
			continue
		}
		if (source.Disk || source.Exclusive) && t.cfg.expectsSources() {
			take.ExpectSources = append(take.ExpectSources, expectation(source.Path, v))
		}
		switch {
		case source.Disk:
			record, err := t.awaitDisk(ctx, q, i, v)
			if err != nil {
				return nil, err
			}
			take.TakeDisks = append(take.TakeDisks, record)
		case source.Exclusive:
			others, err := t.awaitFree(ctx, q, source, v)
			if err == nil {
				err = t.awaitRollback(ctx, q, v)
			}
			if err != nil {
				return nil, err
			}
			take.Take, earlier = append(take.Take, v), append(earlier, others...)
		}
	}
	if len(take.Take)+len(take.TakeDisks) == 0 {
		return all, nil
	}
	if err := t.revokeVolumes(ctx, earlier); err != nil {
		return nil, err
	}
	if err := t.proposeVolumes(ctx, take); err != nil {
		return nil, err
	}
	return all, t.confirmVolumes(ctx, q, all)
}

func (t *term) resolveVolumes(ctx context.Context, q *volumeRequest) (all []*work.Volume, _ error) {
	for _, source := range q.sources {
		v, err := t.cfg.Files.Resolve(dc.WithPrincipal(ctx, q.who), source)
		if source.Disk && !source.Snapshot && ctx.Err() == nil && !errors.Is(err, dc.Unavailable) {
			t.noteDisk(q, source, v)
		}
		if err != nil {
			return nil, dc.Errorf(dc.KindOf(err), "", "", "volume %s%s: %w", jobspec.DataPath, source.Path, err)
		}
		h := q.holder
		v.Job, v.Task, v.Fence, v.JobName, v.Uid, v.Node = h.Job, h.Task, h.Fence, h.JobName, h.Uid, h.Node
		all = append(all, v)
	}
	return all, nil
}

// awaitFree returns the records that overlap v, if none of them is held. Otherwise it waits briefly for news of the
// holder, and returns dc.Again.
func (t *term) awaitFree(
	ctx context.Context, q *volumeRequest, source work.Source, v *work.Volume,
) (others []*work.Volume, _ error) {
	var holder *work.Volume
	err := t.replica.View(ctx, func(rd storage.Reader) error {
		others = job.Overlapping(rd, v)
		if i := slices.IndexFunc(others, func(o *work.Volume) bool { return job.Held(rd, o) }); i >= 0 {
			holder = others[i]
		}
		return nil
	})
	if err == nil && holder == nil {
		holder, err = t.movedInto(ctx, v)
	}
	if err != nil || holder == nil {
		return others, err
	}
	who, what := "a task of another job", "it"
	if holder.Job == v.Job || t.cfg.Auth.Rules().Decide(q.who, dc.VerbRead, pathOf(holder.JobName), false).Allow {
		who = describeHolder(holder)
	}
	if slices.Contains(v.Above, holder.Ino) {
		what = "a directory above it"
	} else if holder.Ino != v.Ino {
		what = "a part of it"
	}
	why := fmt.Sprintf("waits for the exclusive volume %s%s: %s holds %s", jobspec.DataPath, source.Path, who, what)
	t.noteWait(q, why)
	t.lock()
	news := t.jobNews.of(holder.Job)
	t.mu.Unlock()
	t.await(ctx, news, holdFor/2)
	return nil, dc.Errorf(dc.Again, "job.volumes", "", "the task %s", why)
}

func describeHolder(v *work.Volume) string {
	return fmt.Sprintf("task %d of job %s on %s", v.Task, v.JobName, v.Node)
}

// revokeVolumes fences earlier holders, which must have left their nodes, and then removes their records.
func (t *term) revokeVolumes(ctx context.Context, earlier []*work.Volume) error {
	ctx = replica.Freeing(dc.WithPrincipal(ctx, dc.System(0)))
	for some := range slices.Chunk(earlier, dc.MaxScanPage) {
		var fences []dc.Fence
		c := &command.JobsVolumes{}
		for _, v := range some {
			fences, c.Fenced = append(fences, v.Revocation()), append(c.Fenced, &work.Volume{Ino: v.Ino, Fence: v.Fence})
		}
		if err := t.cfg.Files.RaiseFences(ctx, fences); err != nil {
			return dc.Errorf(dc.Unavailable, "job.volumes", "", "fence the last holder: %v", err)
		}
		if err := t.proposeVolumes(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

func (t *term) proposeVolumes(ctx context.Context, c *command.JobsVolumes) error {
	ctx = replica.Freeing(dc.WithPrincipal(ctx, dc.System(0)))
	_, err := t.do(ctx, t.replica.NewID(), &command.JobsCommand{Op: &command.JobsCommand_Volumes{Volumes: c}})
	return err
}

func (t *term) noteWait(q *volumeRequest, why string) {
	t.lock()
	defer t.mu.Unlock()
	t.volumeWaits[q.holder.Fence] = volumeWait{why, time.Now()}
}

// volumeWaitsLocked returns the lines of why for the tasks of a job that wait for volumes.
func (t *term) volumeWaitsLocked(j *scheduler.Job) (lines []string) {
	for _, task := range j.Tasks {
		w, waits := t.volumeWaits[task.GetFence()]
		if waits && task.State == work.Task_PLACED && time.Since(w.at) < waitShownFor && len(lines) < dc.MaxScanPage {
			lines = append(lines, fmt.Sprintf("task %d: %s", task.Index, w.why))
		}
	}
	return lines
}

// Volumes returns a page of the exclusive volumes that the caller may see, from an inode on.
func (s *Service) Volumes(ctx context.Context, q *dcpb.JobsQuery) (*dcpb.JobsVolumes, error) {
	if q.Name == "local" {
		return s.listLocal(ctx, q)
	}
	if q.Name == "disks" {
		return s.listDisks(ctx, q)
	}
	if q.Name == "needed" {
		return s.listNeeded(ctx, q)
	}
	if name, ok := strings.CutPrefix(q.Name, "readers/"); ok {
		return s.findReader(ctx, q, name)
	}
	if q.Name == "held" {
		return s.listHeld(ctx, q)
	}
	list := &dcpb.JobsVolumes{}
	return list, s.view(ctx, q, func(rd storage.Reader, p dc.Principal) error {
		for v := range job.Volumes(rd, q.From) {
			if s.cfg.admitVolume(p, dc.VerbRead, v) != nil {
				continue
			}
			v.Held, v.Above = job.Held(rd, v), nil
			if list.Volumes = append(list.Volumes, v); len(list.Volumes) == volumesPage {
				break
			}
		}
		return nil
	})
}

// volumesPage keeps a reply small although each path may have dc.MaxPathBytes.
const volumesPage = 128

// admitVolume treats a record like the spec of its job, of which its path is a part.
func (c *Config) admitVolume(p dc.Principal, verb dc.Verb, v *work.Volume) error {
	if p.UID != v.Uid && (!privileged(p) || via(p).Worker) {
		return dc.Errorf(dc.Denied, "", "", "the volume belongs to user %d", v.Uid)
	}
	if !c.Auth.Rules().Decide(p, verb, pathOf(v.JobName, "spec"), false).Allow {
		return dc.Errorf(dc.Denied, "", "", "the policy denies it for job %s", v.JobName)
	}
	return nil
}

// RemoveVolume fences the last holder of an exclusive volume and removes its record, or that of a disk.
func (s *Service) RemoveVolume(ctx context.Context, r *dcpb.JobsRemoveVolumeRequest) (*dcpb.JobsText, error) {
	const op = "volume.rm"
	t, p, err := s.admit(op, r.Header)
	if err != nil {
		return nil, err
	}
	if !strings.HasPrefix(string(r.Path), "/") {
		return &dcpb.JobsText{}, t.removeLocal(ctx, p, string(r.Path))
	}
	var found, disks []*work.Volume // several, if directories were replaced
	var sources []*command.JobsSource
	err = t.replica.View(ctx, func(rd storage.Reader) (err error) {
		if disks, err = s.cfg.removableDisks(rd, p, string(r.Path)); err != nil {
			return err
		}
		for v := range job.Volumes(rd, 0) {
			if string(v.Path) != string(r.Path) || s.cfg.admitVolume(p, dc.VerbRead, v) != nil {
				continue
			}
			if err := s.cfg.admitVolume(p, dc.VerbWrite, v); err != nil {
				return err
			}
			if found = append(found, v); job.Held(rd, v) {
				return dc.Errorf(dc.Busy, op, string(r.Path), "%s holds it; stop that job first", describeHolder(v))
			}
		}
		if sources, err = s.cfg.removableSources(rd, p, string(r.Path)); err != nil {
			return err
		}
		if len(found)+len(disks)+len(sources) == 0 {
			return dc.Errorf(dc.NotFound, op, string(r.Path), "there is no such volume; see dcctl volume ls")
		}
		return nil
	})
	if err == nil {
		err = t.forgetDisks(ctx, disks)
	}
	if err == nil {
		err = t.releaseSources(ctx, sources)
	}
	if err != nil {
		return nil, err
	}
	return &dcpb.JobsText{}, t.revokeVolumes(ctx, found)
}

// sweepVolumes removes the records of jobs that have been purged and of removed workers, and forgets old waits.
func (t *term) sweepVolumes(ctx context.Context) {
	for t.await(ctx, nil, sweepVolumesEvery); ctx.Err() == nil; t.await(ctx, nil, sweepVolumesEvery) {
		t.lock()
		maps.DeleteFunc(t.volumeWaits, func(_ uint64, w volumeWait) bool { return time.Since(w.at) > waitShownFor })
		t.mu.Unlock()
		var unused []*work.Volume
		err := t.replica.View(ctx, func(rd storage.Reader) error {
			for v := range job.Volumes(rd, 0) {
				if job.ByID(rd, v.Job) == nil {
					unused = append(unused, v)
				}
			}
			return nil
		})
		if err == nil {
			bounded, cancel := context.WithTimeout(ctx, sweepVolumesEvery)
			err = errors.Join(t.sweepDisks(bounded), t.revokeVolumes(bounded, unused))
			cancel()
		}
		t.reportWork(ctx, "remove the records of removed workers", t.forgetWorkers(ctx))
		t.reportWork(ctx, "remove unused volumes", err)
		if err != nil && ctx.Err() == nil {
			t.cfg.Log.Warn("cannot remove the records of unused volumes yet", "err", err)
		}
	}
}
