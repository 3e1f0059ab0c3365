package debugfs

import (
	"context"
	"fmt"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
	"missingos/srv/dc/units"
	"missingos/srv/debug"
)

func (j *job) freeze(ctx context.Context, args []string) error {
	duration, err := parseFreeze(args)
	if err != nil {
		return err
	}
	who, _ := dc.PrincipalOf(ctx)
	return j.Client.Freeze(ctx, j.record.Id, duration, fmt.Sprintf("freeze by user %d", who.UID))
}

func parseFreeze(args []string) (time.Duration, error) {
	if len(args) == 0 {
		return debug.DefaultFreeze, nil
	}
	duration, err := units.ParseDuration(args[0])
	if err != nil || len(args) > 1 {
		return 0, dc.Errorf(dc.Invalid, "", "", "expected one duration, such as 30s or 10m")
	}
	return duration, nil
}

func (j *job) thaw(ctx context.Context, args []string) error {
	if len(args) > 0 {
		return dc.Errorf(dc.Invalid, "", "", "thaw takes no arguments")
	}
	return j.Client.Thaw(ctx, j.record.Id)
}

func (j *job) status(format func([]synth.Pair) []byte) func(context.Context) ([]byte, error) {
	return func(ctx context.Context) ([]byte, error) {
		s, err := j.Client.Status(ctx, j.record.Id)
		if err != nil {
			return nil, err
		}
		return format(statusPairs(s)), nil
	}
}

func statusPairs(s *debug.Status) []synth.Pair {
	state, since, reason := "running", time.UnixMilli(max(s.Job.SubmittedMs, s.Job.UpdatedMs)), ""
	var until time.Time
	switch f := s.Job.Freeze; {
	case f != nil:
		state, since, until, reason = "frozen", time.UnixMilli(f.SinceMs), time.UnixMilli(f.UntilMs), f.Reason
	case s.Job.Paused:
		state, since, reason = "frozen", time.Time{}, "pause"
	case s.Job.Ended():
		state, since = "ended", time.UnixMilli(s.Job.EndedMs)
	}
	var tasks []uint32
	var nodes []string
	for _, m := range s.Missing {
		tasks, nodes = append(tasks, m.Tasks...), append(nodes, m.Node)
	}
	return []synth.Pair{
		{Key: "state", Value: state},
		{Key: "since", Value: since},
		{Key: "until", Value: until},
		{Key: "reason", Value: reason},
		{Key: "skew", Value: s.Skew.Round(time.Microsecond)},
		{Key: "stopped", Value: ranges.Numbers(s.Frozen)},
		{Key: "active", Value: ranges.Numbers(s.Running)},
		{Key: "attached", Value: ranges.Numbers(s.Debugged)},
		{Key: "missing", Value: ranges.Numbers(tasks)},
		{Key: "missing_nodes", Value: nodes},
	}
}
