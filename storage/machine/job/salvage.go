package job

import (
	"cmp"
	"maps"
	"slices"

	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// Salvage makes the state of a damaged backup consistent, and reports the jobs that are lost
// (docs/design/restore.md#damage). A job is kept if its record and its latest spec are. [Restore] must follow.
// It tells whether records of expected sources, and of local volumes, may be lost.
func Salvage(g edit.Group, floor uint64, report edit.Report) (sources, locals bool) {
	if len(g.Gaps) == 0 {
		return false, false
	}
	lost := map[string]bool{} // names, which no earlier run may take
	lose := func(name string) {
		if !lost[name] {
			lost[name] = true
			report("/dc/jobs/"+name, "is lost; submit it again")
		}
	}
	g.Pass(func(p *edit.Pass) { salvageJobs(p, lose, report) })
	g.Pass(func(p *edit.Pass) { dropLeftovers(p, lose) })
	g.Pass(func(p *edit.Pass) {
		holders := relist(p)
		for _, name := range slices.Sorted(maps.Keys(holders)) {
			j := holders[name]
			later := storage.Span{Start: runKey(name, j.Run+1), End: under(nameKey(rowRun, name)).End}
			if j.Ended() && p.Gaps.Kinds(rowJob) && len(p.Gaps.Within(later)) > 0 {
				lose(name)
			} else if !lost[name] {
				p.Set(nameKey(rowName, name), tuple.AppendUint(nil, j.Id))
			}
		}
		replaceReservations(p)
		if p.Gaps.Kinds(rowJob) && p.Gaps.Kinds(rowName) {
			report("/dc/jobs", "may lack jobs, whose names are lost")
		}
		if p.Lost(key(rowSettings)) {
			report("/dc/jobs/.dc/ctl", "may have lost its settings, such as quotas")
		}
		if p.Gaps.Kinds(rowLocal) {
			report("/dc/jobs", "may have lost records of local volumes; no new one is created until root runs "+
				"`dcctl volume rm "+work.RecoveryHold.Job+"/0/"+work.RecoveryHold.Name+"`")
		}
		if p.Lost(key(rowState)) {
			state := &command.JobsState{Term: floor}
			for k := range p.Scan(under(key(rowJob))) {
				state.LastJob = last(k) + uint64(ByID(p, last(k)).Ids)
			}
			p.Set(key(rowState), codec.Encode(state))
		}
	})
	if g.Gaps.Has(key(rowState)) {
		g.Do(func(tx storage.Tx) { Recover(tx, floor) })
	}
	return g.Gaps.Kinds(rowSource), g.Gaps.Kinds(rowLocal)
}

func salvageJobs(p *edit.Pass, lose func(name string), report edit.Report) {
	for k, v := range p.Scan(under(key(rowJob))) {
		j := decode[work.Job](v)
		version := func(row byte, n uint32) []byte { return key(row, j.Id, uint64(n)) }
		damaged := func(row byte) bool { return p.Gaps.Under(key(row, j.Id)) }
		if p.Lost(version(rowShape, j.Version)) || p.Lost(version(rowVersion, j.Version)) {
			p.Delete(k)
			if named := ByName(p, j.Name); named == nil || named.Id == j.Id {
				lose(j.Name)
			}
			continue
		}
		if j.Pull != 0 && p.Lost(key(rowDeferred, j.Id)) {
			report("/dc/jobs/"+j.Name, "may have lost an update that was waiting for its image")
		}
		earlier := j.Version > 1 && (damaged(rowShape) || damaged(rowVersion))
		if !earlier && !(j.Top > 0 && damaged(rowPage)) {
			continue
		}
		for _, row := range []byte{rowShape, rowVersion} {
			for _, k := range keysUnder(p, key(row, j.Id)) {
				if n := uint32(last(k)); !p.Has(version(rowShape, n)) || !p.Has(version(rowVersion, n)) {
					p.Delete(k)
				}
			}
		}
		p.DeleteAll(under(key(rowPage, j.Id)))
		j.Placed, j.Top, j.Running, j.Ready, j.Effective, j.Stable = nil, 0, 0, 0, j.Version, j.Version
		p.Set(k, codec.Encode(j))
		report("/dc/jobs/"+j.Name, "has lost the records of its tasks, and may have lost earlier versions of its spec")
	}
}

// dropLeftovers removes the rows of jobs that have no record.
func dropLeftovers(p *edit.Pass, lose func(name string)) {
	for _, row := range []byte{
		rowName, rowRun, rowLive, rowEnded, rowAwaited, rowShape, rowVersion, rowPage, rowEvents, rowReader,
		rowDeferred,
	} {
		for k, v := range p.Scan(under(key(row))) {
			var id uint64
			switch row {
			case rowName, rowRun:
				id = last(v)
			case rowEnded:
				id = last(k)
			default:
				id, _, _ = tuple.TakeUint(k[1:])
			}
			if p.Has(key(rowJob, id)) {
				continue
			}
			p.Delete(k)
			name, _, _ := tuple.TakeString(k[1:])
			if row == rowName || row == rowRun && p.Lost(nameKey(rowName, string(name))) {
				lose(string(name))
			}
		}
	}
}

// relist makes the lost rows again by which jobs are found. It returns the latest job of each name whose row is lost.
func relist(p *edit.Pass) map[string]*work.Job {
	holders := map[string]*work.Job{}
	for _, v := range p.Scan(under(key(rowJob))) {
		j := decode[work.Job](v)
		if p.Has(key(rowEnded, 0, j.Id)) {
			continue
		}
		if ended := key(rowEnded, uint64(j.EndedMs), j.Id); !j.Ended() {
			p.Set(key(rowLive, j.Id), nil)
		} else if j.Reason != RestoreReason && p.Lost(ended) {
			p.Set(ended, nil)
		}
		if p.Lost(runKey(j.Name, j.Run)) {
			p.Set(runKey(j.Name, j.Run), tuple.AppendUint(nil, j.Id))
		}
		// The latest job has the name, unless it is a run of a cron job.
		if was := cmp.Or(holders[j.Name], &work.Job{}); p.Lost(nameKey(rowName, j.Name)) && was.Child < j.Id {
			holders[j.Name] = j
		}
	}
	return holders
}

// replaceReservations gives a node with tasks a row in which they can give back what they have reserved. The node is
// gone, so the amounts do not matter.
func replaceReservations(p *edit.Pass) {
	var none work.Amount
	for _, v := range p.Scan(under(key(rowPage))) {
		for _, t := range decode[work.Tasks](v).Tasks {
			if t.Active() && p.Lost(key(rowRoom, t.Node)) {
				p.Set(key(rowRoom, t.Node), codec.Encode(&command.JobsRoom{Free: none[:], Lendable: none[:]}))
			}
		}
	}
}
