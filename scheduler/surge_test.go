package scheduler_test

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc/work"
	"missingos/tests/sim/cell"
)

func (s *stage) serving(name string) (n uint32) {
	for _, task := range s.Cell.Job(s.Named(name).Id).Tasks {
		if task.Staying() && task.ReadyMs != 0 {
			n++
		}
	}
	return n
}

// Whatever happens during updates, the scheduler itself never leaves fewer ready tasks than the count, and a service
// whose tasks all get ready ends with just its own indexes.
func TestSurgeKeepsTheCountOfReadyTasks(t *testing.T) {
	fixSeed()
	rapid.Check(t, func(t *rapid.T) {
		of := func(choices string) string { return rapid.SampledFrom(strings.Split(choices, "|")).Draw(t, "") }
		s, surge := &stage{World: cell.NewWorld()}, rapid.Uint32Range(1, 3).Draw(t, "surge")
		run := fmt.Sprintf("run s type=service count=%s update.surge=%d %s", of("1|2|4"), surge,
			of("|update.canary=1|update.rollback=false|ports=p=80"))
		s.play("node 1,2,3,4,5,6,7,8; " + run)
		for range maxCommands / 2 {
			command := of("ready s|ready s|ready s|obey|obey|after 11s|after 11s|after 6m|failover|ctl s promote|" +
				"ctl s rollback|ctl s restart|ctl s scale 3|fail s N|unready s N|ready s N|" + run + " env=V=N")
			count := s.Named("s").Count
			s.do(strings.ReplaceAll(command, "N", of("0|1|2|3|4")))
			before := s.serving("s")
			s.settle(t)
			s.checkNodes(t)
			j := s.Named("s")
			if j.Count < count { // the highest indexes go, ready or not
				before = 0
			}
			if s.serving("s") < min(before, j.Count) || s.serving("s") > j.Count+surge {
				t.Fatalf("after %q, %d tasks are ready; before the plan, %d: %v", command, s.serving("s"), before, j)
			}
		}
		s.play("ctl s scale 2; " + run + " env=V=last")
		for range 12 {
			s.play("obey; ready s; after 11s; ctl s promote")
		}
		if j := s.Named("s"); j.Update != work.Job_DONE || j.Active() != j.Count || j.Placed[j.Effective] != j.Count {
			t.Fatalf("the service has not settled: %v", j)
		}
	})
}
