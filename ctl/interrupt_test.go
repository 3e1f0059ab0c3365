package ctl

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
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
		"trace/job/a/0": "trace\n", "lock/.dc/locks": "lock\n", "kv/t/.dc/scan": strings.Repeat("row\n", 100),
	} {
		name = filepath.Join(mount, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{
		"why", "alerts", "job ls", "job ps a", "job top", "job logs a", "trace --task a/0", "lock ls", "kv scan t",
	} {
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

func TestInputThatAnInterruptHasCutIsNotStored(t *testing.T) {
	for line, file := range map[string]string{
		"lock cas config 1": "lock/.dc/txn", "call lock/.dc/txn": "lock/.dc/txn", "call jobs/new": "jobs/new",
		"kv load t": "kv/t/.dc/load", "topic publish t": "topics/t/.dc/produce",
		"topic publish --raw t": "topics/t/.dc/produce", "call topics/t/.dc/produce": "topics/t/.dc/produce",
		"call kv/t/.dc/load": "kv/t/.dc/load", "call jobs/j/spec": "jobs/j/spec", "call jobs/j/ctl": "jobs/j/ctl",
	} {
		synctest.Test(t, func(t *testing.T) {
			mount := t.TempDir()
			file := filepath.Join(mount, file)
			if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, nil, 0o644)); err != nil {
				t.Fatal(err)
			}
			ctx, signal := context.WithCancel(t.Context())
			defer signal()
			killed := readerFunc(func([]byte) (int, error) {
				signal()
				return 0, io.EOF
			})
			env := &Env{
				Stdin: io.MultiReader(strings.NewReader("key\tthe first ha"), killed), Stdout: io.Discard,
				Stderr: io.Discard, Getenv: func(string) string { return "" },
			}
			status := Main(ctx, env, append([]string{"--dir", mount, "--mount", mount}, strings.Fields(line)...))
			synctest.Wait()
			if stored, _ := os.ReadFile(file); status != ExitFailed || ctx.Err() == nil || len(stored) > 0 {
				t.Errorf("%s: status %d, %v, and it has written %q", line, status, ctx.Err(), stored)
			}
		})
	}
}

func TestWholeLinesPassEverythingOfInputThatEnds(t *testing.T) {
	for _, text := range []string{"", "a\nb", "a\n\n", strings.Repeat("x", 17<<20) + "\nb"} {
		if got, err := io.ReadAll(wholeLines(strings.NewReader(text))); string(got) != text || err != nil {
			t.Errorf("%.10q: got %d bytes, %v", text, len(got), err)
		}
	}
}
