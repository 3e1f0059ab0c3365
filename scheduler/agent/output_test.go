package agent

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

type recordingArchive struct {
	emptyArchive
	err error // of Log

	mu     sync.Mutex
	writes []string
}

func (r *recordingArchive) Log(_ context.Context, _ uint64, lines []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writes = append(r.writes, string(lines))
	return r.err
}

func (r *recordingArchive) Seal(ctx context.Context, _ *work.Attempt, _ work.Look_At, _ int64, data []byte) error {
	return r.Log(ctx, 0, data)
}

// printed is a process that has ended with this standard output.
type printed struct {
	Process
	text string
}

func (printed) Sealed() {}

func (p printed) Output(stream int, off int64, limit int) (data []byte, start, end int64, err error) {
	if work.Look_At(stream) != work.Look_STDOUT {
		return nil, 0, 0, nil
	}
	return []byte(p.text[off:min(int(off)+limit, len(p.text))]), 0, int64(len(p.text)), nil
}

func TestShortOutputGoesWithTheReportOnlyAfterTheUpgrade(t *testing.T) {
	for _, c := range []struct {
		size     int
		gate     dc.Gate
		reported bool
	}{
		{size: maxReportedBytes, reported: true},
		{size: maxReportedBytes + 1},
		{size: 1, gate: func() error { return dc.Unsupported }},
	} {
		archive, text := &recordingArchive{}, strings.Repeat("x", c.size)
		formats := dc.Formats{}.With(dc.Format013, c.gate)
		a := &Agent{cfg: Config{Archive: archive, Formats: formats}, tasks: map[string]*task{}}
		task := a.add(&work.Attempt{Job: 1}, 1)
		task.process = printed{text: text}
		span := task.seal(t.Context()).GetStdout()
		got := string(span.Data) + strings.Join(archive.writes, "")
		if got != text || (span.Data != nil) != c.reported {
			t.Errorf("%d bytes: %d are reported, and %d kept in all", c.size, len(span.Data), len(got))
		}
	}
}

func TestTasksOfAJobShareAnAppendAndItsFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		archive := &recordingArchive{err: dc.Unavailable}
		a := &Agent{cfg: Config{Archive: archive}}
		a.queued.Store(1)
		var tasks sync.WaitGroup
		for _, job := range []uint64{1, 1, 1, 2} {
			tasks.Go(func() {
				if err := a.appendToLog(t.Context(), job, []byte("x\n")); !errors.Is(err, dc.Unavailable) {
					t.Errorf("job %d: got %v", job, err)
				}
			})
		}
		if tasks.Wait(); len(archive.writes) != 2 || len(archive.writes[0]+archive.writes[1]) != 8 {
			t.Errorf("appended %q, want three lines at once and one", archive.writes)
		}
	})
}
