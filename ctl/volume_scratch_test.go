package ctl

import (
	"errors"
	"os"
	"strings"
	"testing"
)

// newVolumeArea stands in for a mount. It has a private directory, which holds a directory "disk".
func newVolumeArea(t *testing.T) (_ *Env, _ scratchArea, private string) {
	t.Helper()
	mount := t.TempDir()
	for _, dir := range []string{"/.dc", "/jobs/new", "/data/private/disk"} {
		if err := os.MkdirAll(mount+dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return &Env{Dir: t.TempDir(), Mount: mount, Stderr: t.Output()}, scratchArea{mount, "data"}, mount + "/data/private"
}

func TestTheRemovalOfAScratchDiskFollowsNoLinkInItsPlace(t *testing.T) {
	env, area, private := newVolumeArea(t)
	d, err := env.newScratchDisk(area)
	if err != nil {
		t.Fatal(err)
	}
	moved := area.mount + "/data/moved"
	if err := errors.Join(os.Rename(d.named, moved), os.Symlink(private, d.named)); err != nil {
		t.Fatal(err)
	}
	env.removeScratchDisk(d)
	if _, err := os.Stat(private + "/disk"); err != nil {
		t.Errorf("the link's target was emptied: %v", err)
	}
	if left, err := os.ReadDir(moved); err != nil || len(left) > 0 {
		t.Errorf("the scratch directory has %v, %v; want it empty", left, err)
	}
}

func TestADirectoryThatWasRenamedToAScratchDiskIsNotSwept(t *testing.T) {
	env, area, private := newVolumeArea(t)
	abandoned, err := env.newScratchDisk(area)
	if err != nil {
		t.Fatal(err)
	}
	renamed := area.mount + "/" + area.newName(scratchDiskKind)
	if err := errors.Join(abandoned.lock.Close(), abandoned.dir.Close(), os.Rename(private, renamed)); err != nil {
		t.Fatal(err)
	}
	env.sweepScratchDisks(area)
	if _, err := os.Stat(renamed + "/disk"); err != nil {
		t.Errorf("the renamed directory was swept: %v", err)
	}
	if _, err := os.Stat(abandoned.named); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the abandoned directory: got %v, want it gone", err)
	}
}

func TestAVolumeIsNotFoundThroughAnotherUsersLink(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a link to another user")
	}
	_, area, private := newVolumeArea(t)
	link := area.mount + "/data/link"
	if err := os.Symlink(private, link); err != nil {
		t.Fatal(err)
	}
	own, err := area.findDir(link)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(own.dir.Close(), os.Lchown(link, 1002, 1002)); err != nil {
		t.Fatal(err)
	}
	if p, err := area.findDir(link); err == nil || !strings.Contains(err.Error(), "symbolic link of user 1002") {
		t.Errorf("got %q, %v; want the link refused", p.spec, err)
	}
}
