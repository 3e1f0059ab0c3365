package fs_test

import (
	"context"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

// A jobView has a directory for any name once a job has been submitted.
type jobView struct {
	synth.Dir
	submitted *atomic.Bool
}

func (v jobView) Lookup(_ context.Context, name string) (synth.Node, error) {
	if !v.submitted.Load() {
		return nil, dc.NotFound
	}
	return synth.Static("debug/" + name), nil
}

func TestAJobThatWasJustSubmittedIsFoundInOtherTrees(t *testing.T) {
	var submitted atomic.Bool
	slowly := func(context.Context, []byte) (synth.Source, error) {
		time.Sleep(2 * synth.SettleWait)
		submitted.Store(true)
		return nil, nil
	}
	submit := synth.Named{Name: "new", Node: synth.Clone("jobs/new", synth.CloneSpec{Commit: slowly})}
	m, err := fs.Mount(fs.Config{Mountpoint: filepath.Join(t.TempDir(), "dc"), Node: 7, Rooms: map[string]synth.Dir{
		"jobs": synth.Static("jobs", submit), "debug": jobView{synth.Static("debug"), &submitted},
	}})
	if err != nil {
		t.Skipf("cannot mount here: %v", err)
	}
	defer func() {
		if err := m.Unmount(context.Background()); err != nil {
			t.Errorf("unmount: %v", err)
		}
	}()
	expect(t, m.Path(), "echo spec > jobs/new; ls -d debug/job", "debug/job\n")
	submitted.Store(false) // beside another descriptor, the release commits
	expect(t, m.Path(), "exec 3> jobs/new; echo spec > jobs/new; ls -d debug/job", "debug/job\n")
}
