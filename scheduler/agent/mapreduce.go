package agent

import (
	"missingos/scheduler/driver/mapreduce"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// addSplits puts what task 0 of a map/reduce job has printed into its outcome.
func (t *task) addSplits(end *work.Outcome) {
	if end.What != work.Outcome_SUCCEEDED || t.attempt.Task != 0 {
		return
	}
	if job := t.process.Task(); job == nil || job.Spec == nil || !job.Spec.MapReduce.Enabled {
		return
	}
	text, _, _, _ := t.process.Output(int(work.Look_STDOUT), 0, dc.MiB)
	splits, near := mapreduce.ParseReport(string(text))
	if splits == 0 {
		end.What, end.Reason = work.Outcome_FAILED, "its output was lost; is the disk of its node full?"
	}
	end.Splits = splits
	for _, nodes := range near {
		end.Near = append(end.Near, &work.Version_Near{Nodes: nodes})
	}
}
