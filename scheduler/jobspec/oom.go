package jobspec

import (
	"fmt"

	"missingos/srv/dc/work"
)

// FailsOnOOM tells whether a task fails when any of its processes is killed for lack of memory. Nothing else would
// show that the output of an each or mapreduce task is incomplete.
func (s *Spec) FailsOnOOM() bool { return s.OOMFail || s.Kind == work.Job_EACH || s.MapReduce.Enabled }

func (s *Spec) oom() value {
	return scalar(textForm, &s.OOMFail, func(v string) (bool, error) {
		if v != "report" && v != "fail" {
			return false, fmt.Errorf("%.60q is neither report nor fail", v)
		}
		return v == "fail", nil
	}, func(fail bool) string { return map[bool]string{true: "fail", false: "report"}[fail] })
}

func (p *parser) checkOOM() error {
	if where, said := p.seen["oom"]; said && !p.spec.OOMFail && p.spec.FailsOnOOM() {
		return refuse(where, "oom: tasks of this type always fail when a process is killed at the memory limit")
	}
	return nil
}
