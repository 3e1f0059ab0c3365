package agent

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

type memoryLog struct {
	emptyArchive
	instead func(lines []byte) // of the append
	readErr error

	mu   sync.Mutex
	text string
}

func (m *memoryLog) add(lines []byte) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.text += string(lines)
	return m.text
}

func (m *memoryLog) Log(_ context.Context, _ uint64, lines []byte) error {
	if m.instead != nil {
		m.instead(lines)
		return dc.Interrupted
	}
	m.add(lines)
	return nil
}

func (m *memoryLog) LogSpan(context.Context, uint64) (*work.Span, error) {
	return &work.Span{End: int64(len(m.add(nil)))}, nil
}

func (m *memoryLog) ReadLog(_ context.Context, _ uint64, p []byte, off int64) (int, error) {
	return copy(p, m.add(nil)[off:]), m.readErr
}

// recorded is printed with a record of progress, which a daemon that has crashed does not change.
type recorded struct {
	printed
	saved   driver.Progress
	crashed bool
}

func (*recorded) Task() *driver.Task     { return &driver.Task{} }
func (*recorded) Wrote() <-chan struct{} { return nil }

func (*recorded) Done() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}

func (r *recorded) SaveProgress(p driver.Progress) {
	if !r.crashed {
		r.saved = p
	}
}

func TestTheLogHasEachLineOnceWhenADaemonEndsDuringAnAppend(t *testing.T) {
	for _, c := range []struct {
		name    string
		arrives time.Duration // after the daemon's end; negative: never
		readErr error
	}{{"appended", 0, nil}, {"late", dc.OpTimeout / 2, nil}, {"lost", -1, nil}, {"unknown", 0, dc.Stale}} {
		for variant := range 4 {
			crash, attempt := variant%2 == 0, 1+variant/2
			synctest.Test(t, func(t *testing.T) {
				log, p := &memoryLog{text: strings.Repeat("1| same\n", attempt-1), readErr: c.readErr}, &recorded{}
				daemon := func(ctx context.Context) {
					a := &Agent{cfg: Config{Archive: log, Log: slog.New(slog.DiscardHandler)}, tasks: map[string]*task{}}
					task := a.add(&work.Attempt{Job: 1, Task: 1, Number: uint32(attempt)}, 1)
					p.text += "same\n"
					task.process, task.progress = p, p.saved
					task.copyOutput(ctx)
					log.add([]byte("11| 1| another task\n"))
				}
				daemon(t.Context())
				ctx, end := context.WithCancel(t.Context())
				log.instead = func(lines []byte) {
					if end(); c.arrives >= 0 {
						time.AfterFunc(c.arrives, func() { log.add(lines) })
					}
					p.crashed = crash
				}
				daemon(ctx)
				synctest.Wait()
				log.instead, p.crashed = nil, false
				daemon(t.Context())
				time.Sleep(time.Minute)
				text := log.add(nil)
				if strings.Count(text, "same") != 2+attempt || strings.Contains(text, "missing") != (c.readErr != nil) {
					t.Errorf("%s, crash %t, attempt %d: %q", c.name, crash, attempt, text)
				}
			})
		}
	}
}
