package ctl

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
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

// replaceScratch puts a link in the place of the area's only scratch directory.
func replaceScratch(t *testing.T, area scratchArea, target string) {
	t.Helper()
	found, _ := filepath.Glob(filepath.Join(area.mount, area.dir, scratchPrefix+"*"))
	if len(found) != 1 {
		t.Fatalf("got the scratch directories %q", found)
	}
	if err := errors.Join(os.Rename(found[0], area.mount+"/moved"), os.Symlink(target, found[0])); err != nil {
		t.Fatal(err)
	}
}

func TestAScratchDirectoryFollowsNoLinkInItsPlace(t *testing.T) {
	_, area, private := newVolumeArea(t)
	s, err := area.create(area.newName("map"))
	if err != nil {
		t.Fatal(err)
	}
	replaceScratch(t, area, private)
	if err := s.publish("0", nil); err != nil {
		t.Fatal(err)
	}
	_ = s.remove() // the link is no directory
	if left, _ := os.ReadDir(private); len(left) != 1 || left[0].Name() != "disk" {
		t.Errorf("the link's target has %v, want only disk", left)
	}
}

func TestADirectoryThatWasRenamedToAScratchDirectoryIsNotSwept(t *testing.T) {
	_, area, private := newVolumeArea(t)
	renamed, old := area.mount+"/"+area.newName("map"), time.Now().Add(-2*scratchAge)
	if err := errors.Join(os.Rename(private, renamed), os.Chtimes(renamed, old, old)); err != nil {
		t.Fatal(err)
	}
	if _, err := area.sweep("map"); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(renamed); len(left) != 1 {
		t.Errorf("it has %v, want only disk", left)
	}
}

func TestATaskOfEachReadsOnlyTheInputOfItsRun(t *testing.T) {
	for replaced, want := range map[bool]string{false: "own\n", true: ""} {
		env, area, other := newVolumeArea(t)
		env.Stdin, area.dir = strings.NewReader("own\n"), "data/private/disk"
		err := errors.Join(os.WriteFile(other+"/0", []byte("other\n"), 0o644), os.WriteFile(other+"/1.end", nil, 0o644))
		spec := &shellSpec{Command: []string{"cat"}}
		err = errors.Join(err, withStdin(t.Context(), env, area, spec, func(ctx context.Context) error {
			run := func() ([]byte, error) {
				task := exec.CommandContext(ctx, spec.Command[0], spec.Command[1:]...)
				task.Env, task.WaitDelay = append(os.Environ(), "DC_ROOT="+area.mount), time.Second
				for name, value := range spec.Env {
					task.Env = append(task.Env, name+"="+value)
				}
				return task.Output()
			}
			got, err := run()
			if replaced {
				replaceScratch(t, area, other)
				got, err = run()
			}
			if string(got) != want || (err != nil) != replaced {
				t.Errorf("replaced %v: got %q, %v; want %q", replaced, got, err, want)
			}
			return nil
		}))
		if err != nil {
			t.Fatal(err)
		}
	}
}

// A task of each starts before its directory is made, and looks for input as soon as it can.
func TestATasksRequestDoesNotMakeANewDirectoryLookReplaced(t *testing.T) {
	area := scratchArea{mount: t.TempDir(), dir: "data"}
	for _, dir := range []string{"data", "jobs/new"} {
		if err := os.MkdirAll(filepath.Join(area.mount, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	// In the place of its pause, the task adds a byte to a file.
	const countLooks = `sleep() { echo >>"$DC_ROOT/looks"; }` + "\n"
	looks := func() int { text, _ := os.ReadFile(area.mount + "/looks"); return len(text) }
	for range 200 {
		name := area.newName("each")
		task := exec.CommandContext(t.Context(), "/bin/sh", "-c", countLooks+feedScript, "each", "cat")
		task.Env = append(os.Environ(), "DC_ROOT="+area.mount, "DC_STDIN="+name)
		if err := task.Start(); err != nil {
			t.Fatal(err)
		}
		s, err := area.create(name)
		if err != nil {
			t.Error(err)
			_ = os.MkdirAll(filepath.Join(area.mount, name, "0.end"), 0o700) // which ends the task
			t.FailNow()
		}
		for seen, end := looks(), time.Now().Add(time.Minute); looks() < seen+2; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("the task does not look for its input")
			}
		}
		entries, err := os.ReadDir(s.path)
		err = errors.Join(err, s.publish("0.end", nil), task.Wait())
		if s.close(); err != nil || len(entries) != 1 {
			t.Fatalf("the directory had %v, want only its lock; %v", entries, err)
		}
	}
}
