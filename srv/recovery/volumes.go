package recovery

import (
	"cmp"
	"fmt"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// recordVolumes gives a forced jobs group the local volumes that survivors have on their disks.
func (p *Plan) recordVolumes(tx storage.Tx) {
	var found []*work.LocalVolume
	for _, rec := range p.known.Nodes {
		if p.keepsWorker(rec) {
			p.Report.UnaskedWorkers = append(p.Report.UnaskedWorkers, rec.Name)
		}
		m := p.members[dc.NodeID(rec.Id)]
		if m == nil {
			continue
		}
		for _, v := range m.survey.UnlabelledVolumes {
			inferOwner(tx, v)
		}
		for _, v := range slices.Concat(m.survey.Volumes, m.survey.UnlabelledVolumes) {
			v.Node, v.NodeName = rec.Id, rec.Name
			found = append(found, v)
		}
	}
	slices.SortStableFunc(found, func(a, b *work.LocalVolume) int { return cmp.Compare(b.Id, a.Id) })
	recorded, replaced := job.RecoverVolumes(tx, found)
	for _, v := range recorded {
		p.Report.Volumes = append(p.Report.Volumes, fmt.Sprintf("%s on %s", v.Label(0), v.NodeName))
	}
	for _, v := range replaced {
		p.Report.OldVolumes = append(p.Report.OldVolumes,
			fmt.Sprintf("%s/%d.* on %s", dc.LocalVolumesDir, v.Id, v.NodeName))
	}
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
