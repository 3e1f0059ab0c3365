package jobfs

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const maxExecBytes = 2 * dc.MiB

const execUsage = `# Write a line for the shell and read what it prints inside the task: exec 3<>exec; echo 'ps ax' >&3; cat <&3
# Or write {"command":["cat"],"stdin":BASE64} and read lines {"stdout":BASE64}, {"stderr":BASE64},
# and finally {"exit":N}.
# With "program":NAME, the command runs inside that one of before or sidecars.
`

// enterable is read for a task in which the caller wants to run a command.
func (t task) enterable(ctx context.Context) (*work.Task, string, error) {
	if who, _ := dc.PrincipalOf(ctx); who.Job != "" { // the other task's node does not know this one's mounts
		if err := synth.Granted(ctx, ""); err != nil {
			return nil, "", err
		}
	}
	now, node, err := t.read(ctx)
	if err == nil && now.State != work.Task_RUNNING {
		err = dc.Errorf(dc.Invalid, "exec", t.job.record.Name,
			"task %d is %s, not running", t.index, work.Word(now.State))
	}
	return now, node, err
}

func (t task) exec(ctx context.Context, request []byte) (synth.Source, error) {
	now, _, err := t.enterable(ctx)
	if err != nil {
		return nil, err
	}
	e, framed, err := parseExec(request)
	if err != nil {
		return nil, err
	}
	e.Attempt = t.attempt(now)
	return synth.Pipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
		return t.job.room.jobs.Exec(ctx, dc.NodeID(now.Node), e, func(out *work.ExecOutput) error {
			text := slices.Concat(out.Stdout, out.Stderr)
			if framed {
				text, _ = json.Marshal(out)
				text = append(text, '\n')
			} else if out.GetExit() != 0 {
				text = fmt.Appendf(text, "[exit %d]\n", out.GetExit())
			}
			return emit(text)
		})
	}), nil
}
