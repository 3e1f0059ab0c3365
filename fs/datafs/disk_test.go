package datafs_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A diskRig has two mounts of one cluster. Names are relative to their roots.
type diskRig struct {
	*testing.T
	c     *datatest.Cluster
	a, b  string
	files [2]datafs.Files
}

func newDiskRig(t *testing.T, opts ...datatest.Option) *diskRig {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	r := &diskRig{T: t, c: datatest.New(t, 3, append(opts, datatest.LongLeases())...)}
	for i, root := range []*string{&r.a, &r.b} {
		dir, fs := mountRoom(t, r.c.Files(dc.NodeID(i+1)), dc.NodeID(i+1))
		*root, r.files[i] = dir+"/", fs.Files()
	}
	return r
}

func (r *diskRig) daemon() context.Context { return dc.WithPrincipal(r.Context(), dc.System(0)) }

func (r *diskRig) job(uid uint32) context.Context {
	return dc.WithPrincipal(r.Context(), dc.Principal{UID: uid, GID: uid, Job: "db"})
}

func (r *diskRig) attr(name string) file.Attr {
	r.Helper()
	a, err := r.files[0].Stat(r.daemon(), name)
	check(r.T, err)
	return a
}

func (r *diskRig) ctl(dir, line string) error {
	return os.WriteFile(filepath.Join(r.a, dir, ".dc/ctl"), []byte(line+"\n"), 0)
}

func (r *diskRig) attach(was file.Attr, node dc.NodeID, worker bool) file.Attr {
	r.Helper()
	a, err := r.files[0].AttachDisk(r.daemon(), was.Ino, was.Disk.Token, node, worker)
	check(r.T, err)
	return a
}

// commit writes text from a node, under the token of held.
func (r *diskRig) commit(node dc.NodeID, held file.Attr, text string) error {
	ctx := dc.WithFence(r.job(0), file.DiskFence(held.Ino, held.Disk.Token))
	_, err := r.c.Files(node).Commit(ctx, file.Commit{Ino: held.Ino, Inline: []byte(text), DiskMade: true})
	return err
}

// disk makes a directory with an image that node 1 holds, and that contains "ext4".
func (r *diskRig) disk(dir string) file.Attr {
	r.Helper()
	check(r.T, os.MkdirAll(r.a+dir, 0o755))
	a, err := r.files[0].DiskImage(r.job(0), r.attr(dir).Ino)
	check(r.T, err)
	check(r.T, r.commit(1, r.attach(a, 1, false), "ext4"))
	return r.attr(dir + "/disk.img")
}

func (r *diskRig) wantError(what string, got, want error) {
	r.Helper()
	if !errors.Is(got, want) {
		r.Errorf("%s: %v, want %v", what, got, want)
	}
}

func (r *diskRig) wantImage(dir, text string, mark file.Disk) {
	r.Helper()
	for _, root := range []string{r.a, r.b} {
		if got, err := os.ReadFile(root + dir + "/disk.img"); err != nil || string(got) != text {
			r.Errorf("the image in %s has %q, %v; want %q", root+dir, got, err, text)
		}
	}
	if got := r.attr(dir + "/disk.img").Disk; got != mark {
		r.Errorf("the image in %s is %+v, want %+v", dir, got, mark)
	}
}

func TestOnlyTheHolderOfADiskCommits(t *testing.T) {
	r := newDiskRig(t)
	first := r.disk("d")
	r.wantImage("d", "ext4", file.Disk{Image: true, Node: 1, Token: 1})
	r.wantError("another node with the token", r.commit(2, first, "evil"), dc.NotOwner)

	second := r.attach(first, 2, true)
	r.wantError("the earlier holder", r.commit(1, first, "late"), dc.Stale)
	check(t, r.commit(2, second, "next"))
	_, err := r.files[0].AttachDisk(r.daemon(), first.Ino, 1, 3, true)
	r.wantError("an attachment after an old token", err, dc.Conflict)
	_, err = r.files[0].AttachDisk(r.daemon(), first.Ino, 2, 1, false)
	r.wantError("a full member after a worker", err, dc.Denied)
	_, err = r.files[0].AttachDisk(r.job(0), first.Ino, 2, 3, true)
	r.wantError("an attachment by a job", err, dc.Denied)
	r.wantImage("d", "next", file.Disk{Image: true, Untrusted: true, Node: 2, Token: 2})
}

func TestRacingCallersGetOneDiskImage(t *testing.T) {
	r := newDiskRig(t)
	check(t, r.ctl("", "writeback on"))
	check(t, os.Mkdir(r.a+"d", 0o755))
	got := make([]file.Attr, 6)
	var callers sync.WaitGroup
	for i := range got {
		callers.Go(func() {
			dir, err := r.files[i%2].Stat(r.job(0), "d")
			if err == nil {
				got[i], err = r.files[i%2].DiskImage(r.job(0), dir.Ino)
			}
			r.wantError("DiskImage", err, nil)
		})
	}
	callers.Wait()
	for _, a := range got {
		if a.Ino != got[0].Ino || a.Mode != file.Regular|0o600 {
			t.Errorf("got %+v beside %s", a, got[0].Ino)
		}
	}
	r.wantImage("d", "", file.Disk{Image: true, New: true})
}
