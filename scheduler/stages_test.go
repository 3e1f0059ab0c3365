package scheduler_test

import (
	"strings"

	"missingos/srv/dc/work"
	"missingos/storage/command"
)

// The commands of the scenarios about map/reduce.

func mapReduceSpec(words []string) string {
	return "type: mapreduce\ninput: /dc/data/in\noutput: /dc/data/out\nmap: cat\ncpu: 1\nname: " +
		strings.ReplaceAll(strings.Join(words, "\n"), "=", ": ")
}

func (s *stage) planned(name string, nodes []string) {
	j := s.Cell.Job(s.Named(name).Id)
	o := &work.Outcome{
		Job: j.Id, Fence: j.Tasks[0].Fence, Node: j.Tasks[0].Node,
		What: work.Outcome_SUCCEEDED, Splits: uint32(len(nodes)),
	}
	for _, n := range nodes {
		o.Near = append(o.Near, &work.Version_Near{Nodes: []uint64{number(n)}})
	}
	report := &command.JobsReport{Outcomes: []*work.Outcome{o}}
	must(s.Do(&command.JobsCommand{Op: &command.JobsCommand_Report{Report: report}}))
}

func (s *stage) cleaned(name string) {
	if !s.Commit(&work.Plan{Decisions: []*work.Decision{{Job: s.Named(name).Id, What: work.Decision_CLEANED}}}) {
		s.say("REFUSED")
	}
}
