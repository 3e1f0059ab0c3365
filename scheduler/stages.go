package scheduler

import (
	"slices"

	"missingos/srv/dc/work"
)

// A task of a map/reduce job is a straggler when it has run stragglerFactor times as long as the median task of its
// stage, and at least stragglerMinMs.
const (
	stragglerFactor = 2
	stragglerMinMs  = 5000
)

// stage narrows the demand of a map/reduce job to the first stage that is not complete, and the backups.
func (r *round) stage(d *demand) {
	j, s := d.job, d.job.Stages
	if s.Splits == 0 {
		return
	}
	d.indexes = nil
	twins := make(map[uint32]*work.Task, len(s.Backups))
	for i, of := range s.Backups {
		index := s.Publisher() + 1 + uint32(i)
		if twins[of] = j.task(index); twins[of] == nil { // a backup gets one attempt
			d.indexes = append(d.indexes, index)
		}
	}
	first := uint32(1)
	for _, end := range []uint32{1 + s.Splits, s.Publisher()} {
		var open []uint32
		var tookMs []int64
		for ; first < end; first++ {
			t := j.task(first)
			if twins[first].GetState() == work.Task_SUCCEEDED {
				t = twins[first]
			}
			if t.GetState() == work.Task_SUCCEEDED {
				tookMs = append(tookMs, t.EndedMs-t.PlacedMs)
			} else {
				open = append(open, first)
			}
		}
		if len(open) > 0 {
			r.backUp(d, open, tookMs)
			d.indexes = append(open, d.indexes...)
			return
		}
	}
	if j.Active() == 0 { // so that the job ends right after its output has appeared
		d.indexes = []uint32{s.Publisher()}
	}
}

// backUp asks for backups of the stragglers among the open tasks of a stage, once half of it is complete and no task
// waits for a node.
func (r *round) backUp(d *demand, open []uint32, tookMs []int64) {
	j := d.job
	if len(tookMs) < len(open) || slices.ContainsFunc(open, func(i uint32) bool { return !j.task(i).Active() }) {
		return
	}
	slices.Sort(tookMs)
	limitMs := max(stragglerMinMs, stragglerFactor*tookMs[len(tookMs)/2])
	left := work.MaxBackups - len(j.Stages.Backups)
	for _, index := range open {
		switch dueMs := max(j.task(index).PlacedMs, j.UpdatedMs) + limitMs; { // thawing sets UpdatedMs
		case left == 0:
			return
		case dueMs > r.now:
			d.wait.until(dueMs)
		case j.Stages.Twin(index) == 0:
			r.decide(j, &work.Decision{What: work.Decision_BACK_UP, Count: index})
			left--
		}
	}
}
