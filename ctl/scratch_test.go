package ctl

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestSweepRemovesOnlyScratchDirectories(t *testing.T) {
	area, old := scratchArea{t.TempDir(), "data"}, time.Now().Add(-2*scratchAge)
	kept := map[string]bool{"jobs/new": true, "data/.dcctl-map-saved": true, area.newName("xargs-0a"): false}
	for name := range kept {
		path := filepath.Join(area.mount, name)
		if err := errors.Join(os.MkdirAll(path, 0o700), os.Chtimes(path, old, old)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := area.sweep("map"); err != nil {
		t.Fatal(err)
	}
	for name, want := range kept {
		if _, err := os.Stat(filepath.Join(area.mount, name)); (err == nil) != want {
			t.Errorf("%s: %v, want kept %v", name, err, want)
		}
	}
}

func TestEachGoesOnIfItsInputCannotBeStored(t *testing.T) {
	warnings, stderr := io.Pipe()
	env, area := &Env{Stdin: strings.NewReader("n1\n"), Stderr: stderr}, scratchArea{t.TempDir(), "missing"}
	err := withStdin(t.Context(), env, area, &shellSpec{}, func(ctx context.Context) error {
		defer context.AfterFunc(ctx, func() { warnings.Close() })()
		_, err := warnings.Read(make([]byte, 4096))
		return errors.Join(err, ctx.Err())
	})
	if err != nil {
		t.Errorf("got %v, want only a warning", err)
	}
}
