package ctl

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A stuckWriter is a pipe that nobody reads. The signal comes while a command writes to it.
type stuckWriter struct {
	signal  func()
	release <-chan struct{}
}

func (w stuckWriter) Write([]byte) (int, error) {
	w.signal()
	<-w.release
	return 0, io.ErrClosedPipe
}

func TestCommandsThatAreBlockedEndAtASignal(t *testing.T) {
	mount := t.TempDir()
	for name, text := range map[string]string{
		".dc/errors": "error\n", "metrics/alerts": "alert\n", "jobs/.dc/ps": "# job phase\na running\n",
		"jobs/.dc/nodes": "# node\n", "jobs/a/ps": "# task\n0\n", "jobs/a/status.json": "{}", "jobs/a/log": "line\n",
		"trace/job/a/0": "trace\n",
	} {
		name = filepath.Join(mount, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{"why", "alerts", "job ls", "job ps a", "job top", "job logs a", "trace --task a/0"} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			ctx, signal := context.WithCancel(t.Context())
			defer signal()
			env := &Env{
				Stdout: stuckWriter{signal, t.Context().Done()}, Stderr: io.Discard,
				Getenv: func(string) string { return "" },
			}
			args := append([]string{"--dir", mount, "--mount", mount}, strings.Fields(line)...)
			if status := Main(ctx, env, args); status != ExitFailed || ctx.Err() == nil {
				t.Errorf("status %d; it has written: %v", status, ctx.Err() != nil)
			}
		})
	}
}
