package jobfs

import (
	"context"
	"fmt"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc/work"
)

// statusFiles are a task's status and status.json. The first has a line for each program. In the second they are an
// array of objects, also if there is only one.
func (t task) statusFiles(key string) []synth.Named {
	with := func(programs func([]work.ProgramStatus) []synth.Pair) func(context.Context) ([]synth.Pair, error) {
		return func(ctx context.Context) ([]synth.Pair, error) {
			now, node, err := t.read(ctx)
			if err != nil {
				return nil, err
			}
			return append(t.status(ctx, now, node), programs(now.ProgramStatuses())...), nil
		}
	}
	text, _ := synth.Status(key, with(programLines))
	_, twin := synth.Status(key, with(programArray))
	return []synth.Named{{Name: "status", Node: text}, {Name: "status.json", Node: twin}}
}

func programLines(programs []work.ProgramStatus) (pairs []synth.Pair) {
	for _, p := range programs {
		line := fmt.Sprintln(p.Name, p.Kind, p.State, p.PID, p.Restarts, p.Ready, oneLine.Replace(p.Reason))
		pairs = append(pairs, synth.Pair{Key: "program", Value: strings.TrimSpace(line)})
	}
	return pairs
}

func programArray(programs []work.ProgramStatus) []synth.Pair {
	if len(programs) == 0 {
		return nil
	}
	return []synth.Pair{{Key: "program", Value: programs}}
}
