package recovery

import (
	"context"
	"regexp"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// This file keeps tasks from getting an empty local volume where the survivors' directories do not settle what exists.

const (
	// workerTimeout is how long a worker may take to list its local volumes.
	workerTimeout = 15 * time.Second
	// maxWorkersVolumes bounds what one worker can add to the jobs group. One that lists more counts as not asked.
	maxWorkersVolumes = 16 * dc.MaxLocalVolumes
	// standInIDs is how many ids below the floor are kept for records that have no directory.
	standInIDs = 100_000
)

// askWorkers collects the local volumes of the workers that answer.
func (p *Plan) askWorkers(ctx context.Context) error {
	workers := slices.DeleteFunc(slices.Clone(p.known.Nodes), func(rec *dcpb.MetaMapNode) bool {
		return !p.keepsWorker(rec) || !listsVolumes(rec)
	})
	if len(workers) > 0 {
		p.cfg.Progress("asking the workers for their local volumes")
	}
	p.workers = map[dc.NodeID]*recoverypb.SurveyReply{}
	var mu sync.Mutex
	var all errgroup.Group
	all.SetLimit(askAtOnce)
	for _, rec := range workers {
		all.Go(func() error {
			if reply := p.askWorker(ctx, rec); reply != nil {
				mu.Lock()
				defer mu.Unlock()
				p.workers[dc.NodeID(rec.Id)] = reply
			}
			return ctx.Err()
		})
	}
	return dc.Wrap(all.Wait(), "recover", "")
}

// askWorker returns nil if a worker gives no usable answer. The report then names it.
func (p *Plan) askWorker(ctx context.Context, rec *dcpb.MetaMapNode) *recoverypb.SurveyReply {
	ctx, cancel := context.WithTimeout(ctx, workerTimeout)
	defer cancel()
	m, err := connect(p.cfg.Local.Identity(), dc.NodeID(rec.Id), rec.Address)
	if err != nil {
		return nil
	}
	defer m.close()
	r := m.Survivor.(*remote)
	reply, err := r.calls.Survey(ctx, &recoverypb.SurveyRequest{Header: r.header, OnlyVolumes: true})
	if err != nil || len(reply.Volumes)+len(reply.UnlabelledVolumes) > maxWorkersVolumes {
		return nil
	}
	return &recoverypb.SurveyReply{Volumes: reply.Volumes, UnlabelledVolumes: reply.UnlabelledVolumes}
}

// recordDoubtfulVolumes follows recordVolumes. Later records get ids above floor.
func (p *Plan) recordDoubtfulVolumes(tx storage.Tx, floor uint64, jobs Outcome) {
	var claimed, standIns []*work.LocalVolume
	nodesOf := map[work.LocalKey][]uint64{} // that have a directory of a volume
	for _, rec := range p.known.Nodes {
		survey, isWorker := p.workers[dc.NodeID(rec.Id)]
		if m := p.members[dc.NodeID(rec.Id)]; m != nil {
			survey = m.survey
		} else if !isWorker {
			continue
		}
		for _, v := range volumesOf(tx, rec, survey) {
			if nodesOf[v.Key()] = append(nodesOf[v.Key()], v.Node); isWorker {
				claimed = append(claimed, v)
			}
		}
		standIns = append(standIns, p.standInsForRoot(tx, rec, survey.UnlabelledVolumes)...)
	}
	believed := p.believe(tx, claimed, nodesOf, floor-standInIDs)

	r := &p.Report
	r.VolumesHeld = len(r.UnaskedWorkers)+len(r.UnaskedMembers)+len(r.DisputedVolumes) > 0 ||
		len(p.lost) > 0 && (jobs == Lost || len(nodesOf) > 0 || usesLocalVolumes(tx))
	for _, rec := range p.known.Nodes {
		if dc.NodeID(rec.Id) == p.self && r.VolumesHeld {
			standIns = slices.Insert(standIns, 0, work.NewRecoveryHold(rec.Id, rec.Name))
		}
	}
	p.Report.WorkersVolumes = p.recordFound(tx, believed)

	standIns = slices.DeleteFunc(standIns, func(v *work.LocalVolume) bool { return job.RecordedVolume(tx, v) != nil })
	standIns = standIns[:min(len(standIns), standInIDs)]
	for i, v := range standIns {
		v.Id = floor - uint64(i)
	}
	job.RecoverVolumes(tx, standIns)
}

// usesLocalVolumes tells whether the jobs group has a record of one, or a live job that wants one.
func usesLocalVolumes(jobs storage.Reader) bool {
	for change := range job.Live(jobs) {
		if len(change.Locals) > 0 {
			return true
		}
		for _, v := range change.Versions {
			if spec, err := jobspec.ParseKept(v.GetSpec(), v.GetSbatch()); err == nil && spec.HasLocalVolume() {
				return true
			}
		}
	}
	return false
}

// believe returns those of the workers' volumes that may get a record. A worker could claim any user's volume, so its
// word does not count against a record or a directory on another node.
func (p *Plan) believe(
	jobs storage.Reader, claimed []*work.LocalVolume, nodesOf map[work.LocalKey][]uint64, maxID uint64,
) (believed []*work.LocalVolume) {
	for _, v := range claimed {
		was := job.RecordedVolume(jobs, v)
		elsewhere := func(node uint64) bool { return node != v.Node }
		switch {
		case !wellFormed(v) || v.Id > maxID: // no daemon has made it
		case was.GetNode() == v.Node:
			believed = append(believed, v)
		case was != nil || slices.ContainsFunc(nodesOf[v.Key()], elsewhere):
			p.Report.DisputedVolumes = append(p.Report.DisputedVolumes, directoryOf(v))
		default:
			believed = append(believed, v)
		}
	}
	return believed
}

// plainName covers the names of jobs and volumes, and nothing that could forge a line or a label.
var plainName = regexp.MustCompile(`^\w[\w.-]{0,254}$`)

func wellFormed(v *work.LocalVolume) bool {
	return plainName.MatchString(v.JobName) && plainName.MatchString(v.Name)
}

// standInsForRoot returns a record for root of each volume whose owner is only inferred from its files, since a lost
// job of root may have run as that user. Such a record has no directory, so root's task fails and names the path.
func (p *Plan) standInsForRoot(
	jobs storage.Reader, rec *dcpb.MetaMapNode, unlabelled []*work.LocalVolume,
) (standIns []*work.LocalVolume) {
	for _, v := range unlabelled {
		was := job.RecordedVolume(jobs, v)
		hasHadHolder := was.GetId() == v.Id && was.GetJob() != 0 // so the record was not lost
		if v.Uid == 0 || !wellFormed(v) || hasHadHolder || job.ByName(jobs, v.JobName) != nil {
			continue
		}
		standIn := &work.LocalVolume{
			JobName: v.JobName, Index: v.Index, Name: v.Name, ByRoot: true, Node: rec.Id, NodeName: rec.Name,
		}
		if job.RecordedVolume(jobs, standIn) == nil {
			standIns = append(standIns, standIn)
			p.Report.UnownedVolumes = append(p.Report.UnownedVolumes,
				directoryOf(&work.LocalVolume{Id: v.Id, NodeName: rec.Name}))
		}
	}
	return standIns
}
