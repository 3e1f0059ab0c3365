package jobfs

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Of the standard error of a failed map/reduce task, wait shows at most this.
const (
	failureLines = 10
	failureBytes = 2 * dc.KiB
)

// stagePairs are the lines that status has for a map/reduce job only.
func stagePairs(s *work.Stages) []synth.Pair {
	if s == nil {
		return nil
	}
	return []synth.Pair{
		{Key: "splits", Value: s.Splits}, {Key: "reducers", Value: s.Reducers}, {Key: "backups", Value: len(s.Backups)},
	}
}

// stagedFailure describes a failed task of a map/reduce job. For a caller who may read the task's output, it has the
// task's own description of its work and the end of its standard error.
func (t task) stagedFailure(ctx context.Context, s *work.Stages, reason string) string {
	what := s.Describe(t.index)
	if lines := t.lastLines(ctx, work.Look_STDOUT); t.index > 0 && len(lines) > 0 {
		what = lines[0]
	}
	return strings.Join(slices.Concat([]string{reason, what}, t.lastLines(ctx, work.Look_STDERR)), "; ")
}

func (t task) lastLines(ctx context.Context, stream work.Look_At) []string {
	who, known := dc.PrincipalOf(ctx)
	file := fmt.Sprintf("%s/%s/tasks/%d/%s", base, t.job.record.Name, t.index, work.Word(stream))
	owner := who.UID == t.job.record.Owner.GetUid() || who.UID == 0 && who.Job == ""
	if !known || !owner || synth.Granted(ctx, file) != nil || synth.Authorize(ctx, dc.VerbRead, file) != nil {
		return nil
	}
	out := &taskOutput{task: t, stream: stream}
	span, err := out.span(ctx)
	if err != nil {
		return nil
	}
	text := make([]byte, failureBytes)
	n, _ := out.read(ctx, text, max(span.GetStart(), span.GetEnd()-failureBytes))
	lines := strings.FieldsFunc(strings.ToValidUTF8(string(text[:n]), "?"), func(r rune) bool {
		return r == '\n' || r == '\r'
	})
	return lines[max(0, len(lines)-failureLines):]
}
