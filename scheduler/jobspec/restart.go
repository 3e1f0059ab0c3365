package jobspec

import (
	"fmt"
	"strings"

	"missingos/srv/dc/work"
)

func (s *Spec) restartOn() value {
	return scalar(textForm, &s.Restart.On, func(v string) (work.Shape_Restart, error) {
		n, ok := work.Shape_Restart_value[strings.ToUpper(v)]
		if !ok {
			return 0, fmt.Errorf("%.60q is not exit, failure or never", v)
		}
		return work.Shape_Restart(n), nil
	}, func(on work.Shape_Restart) string { return work.Word(on) })
}

func (p *parser) checkRestart() error {
	switch s := p.spec; {
	case s.NoRequeue && (s.Kind != work.Job_BATCH || s.MapReduce.Enabled):
		return refuse(p.seen["requeue"], "requeue is only for the types batch and array")
	case s.Restart.On == work.Shape_EXIT:
	case s.Kind != work.Job_SERVICE:
		return refuse(p.seen["restart.on"], "restart.on is only for the type service; a batch job has retries")
	case s.Together:
		return refuse(p.seen["restart.on"], "restart.on: tasks that run together are always restarted together")
	}
	return nil
}
