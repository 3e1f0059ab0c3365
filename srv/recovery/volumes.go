package recovery

import (
	"cmp"
	"fmt"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// recordVolumes gives a forced jobs group the local volumes that survivors have on their disks.
func (p *Plan) recordVolumes(tx storage.Tx) {
	var found []*work.LocalVolume
	for _, rec := range p.known.Nodes {
		n := dc.NodeID(rec.Id)
		switch m := p.members[n]; {
		case p.keepsWorker(rec) && p.workers[n] == nil:
			p.Report.UnaskedWorkers = append(p.Report.UnaskedWorkers, rec.Name)
		case m != nil && n != p.self && !listsVolumes(rec):
			p.Report.UnaskedMembers = append(p.Report.UnaskedMembers, rec.Name)
		case m != nil:
			found = append(found, volumesOf(tx, rec, m.survey)...)
		}
	}
	p.Report.Volumes = p.recordFound(tx, found)
}

// recordFound returns a line for each record that it has made.
func (p *Plan) recordFound(tx storage.Tx, found []*work.LocalVolume) (lines []string) {
	slices.SortStableFunc(found, func(a, b *work.LocalVolume) int { return cmp.Compare(b.Id, a.Id) })
	recorded, replaced := job.RecoverVolumes(tx, found)
	for _, v := range recorded {
		lines = append(lines, fmt.Sprintf("%s on %s", v.Label(0), v.NodeName))
	}
	for _, v := range replaced {
		p.Report.OldVolumes = append(p.Report.OldVolumes, directoryOf(v))
	}
	return lines
}

func directoryOf(v *work.LocalVolume) string {
	return fmt.Sprintf("%s/%d.* on %s", dc.LocalVolumesDir, v.Id, v.NodeName)
}

// listsVolumes tells whether a node's daemon answers a survey with its local volumes.
func listsVolumes(rec *dcpb.MetaMapNode) bool {
	return dc.KnowsFormat(rec.Version, dc.Format015.Version())
}

func volumesOf(jobs storage.Reader, rec *dcpb.MetaMapNode, survey *recoverypb.SurveyReply) (all []*work.LocalVolume) {
	for _, v := range survey.UnlabelledVolumes {
		inferOwner(jobs, v)
	}
	for _, v := range slices.Concat(survey.Volumes, survey.UnlabelledVolumes) {
		all = append(all, &work.LocalVolume{
			Id: v.Id, Uid: v.Uid, ByRoot: v.ByRoot, JobName: v.JobName, Index: v.Index, Name: v.Name,
			Node: rec.Id, NodeName: rec.Name,
		})
	}
	return all
}

// inferOwner completes a volume of which only the task's user is known. Only root's jobs run as other users.
func inferOwner(jobs storage.Reader, v *work.LocalVolume) {
	v.ByRoot = v.Uid == 0
	if j := job.ByName(jobs, v.JobName); j != nil && j.Owner.GetUid() == 0 {
		if byRoot := job.Spec(jobs, j.Id, j.Version).GetByRoot(); byRoot || v.Uid == 0 {
			v.Uid, v.ByRoot = 0, byRoot
		}
	}
}
