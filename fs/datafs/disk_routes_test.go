package datafs_test

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestNoCallByNameChangesADiskImage(t *testing.T) {
	r := newDiskRig(t)
	for _, writeback := range []string{"off", "on"} {
		check(t, r.ctl("", "writeback "+writeback))
		held := r.disk(writeback)
		for _, root := range []string{r.a, r.b} {
			path := root + writeback + "/disk.img"
			for _, flags := range []int{os.O_WRONLY, os.O_RDWR | os.O_CREATE, os.O_WRONLY | os.O_APPEND, os.O_TRUNC} {
				_, err := os.OpenFile(path, flags, 0o600)
				r.wantError("open", err, unix.EPERM)
			}
			r.wantError("truncate", os.Truncate(path, 1), unix.EPERM)
			r.wantError("link", os.Link(path, path+"2"), unix.EPERM)
			check(t, os.Chmod(path, 0o640))
		}
		r.wantError("the daemon", r.files[0].WriteAt(r.daemon(), writeback+"/disk.img", []byte("evil"), 0), dc.NotOwner)
		r.wantImage(writeback, "ext4", held.Disk)
		check(t, r.commit(1, held, "more"))
	}
}

func TestADescriptorFromBeforeTheMarkChangesNoDiskImage(t *testing.T) {
	r := newDiskRig(t)
	check(t, os.WriteFile(r.a+"source", make([]byte, 100_000), 0o644))
	write := func(f *os.File) error {
		_, err := f.WriteString("evil")
		return cmp.Or(err, f.Sync())
	}
	routes := map[string]func(f *os.File, held file.Attr) error{
		"write":    func(f *os.File, _ file.Attr) error { return write(f) },
		"truncate": func(f *os.File, _ file.Attr) error { return f.Truncate(1) },
		"allocate": func(f *os.File, _ file.Attr) error { return unix.Fallocate(int(f.Fd()), 0, 0, 100) },
		"punch": func(f *os.File, _ file.Attr) error {
			return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, 2)
		},
		"append": func(f *os.File, _ file.Attr) error {
			_, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_APPEND)
			return cmp.Or(err, write(f))
		},
		"copy": func(f *os.File, _ file.Attr) error {
			source, err := os.Open(filepath.Join(f.Name(), "../../source"))
			check(t, err)
			defer source.Close()
			_, err = unix.CopyFileRange(int(source.Fd()), nil, int(f.Fd()), new(int64), 100_000, 0)
			if len(r.c.Groups) > 1 { // between groups, the copy is a buffered write
				return cmp.Or(err, f.Sync())
			}
			return err
		},
		"fence": func(f *os.File, held file.Attr) error {
			fence := file.DiskFence(held.Ino, held.Disk.Token).String()
			check(t, unix.Fsetxattr(int(f.Fd()), synth.FenceXattr, []byte(fence), 0))
			return write(f)
		},
	}
	for node, root := range map[dc.NodeID]string{1: r.a, 2: r.b} {
		for name, change := range routes {
			dir := name + node.String()
			check(t, os.Mkdir(root+dir, 0o755))
			f, err := os.Create(root + dir + "/disk.img")
			check(t, err)
			_, err = f.WriteAt([]byte("ext4"), 0) // it is still buffered
			check(t, cmp.Or(err, r.ctl(dir, "trust-disk")))
			held := r.attach(r.attr(dir+"/disk.img"), node, false)
			r.wantError(dir, change(f, held), unix.EPERM)
			r.wantImage(dir, "ext4", held.Disk)
			_ = f.Close() // it may repeat the error
		}
	}
}

func TestDiskImageSaysWhyItRefuses(t *testing.T) {
	r := newDiskRig(t)
	r.disk("private")
	r.disk("readable")
	for _, dir := range []string{"plain", "link", "used", "empty"} {
		check(t, os.Mkdir(r.a+dir, 0o755))
	}
	check(t, os.Chmod(r.a+"readable/disk.img", 0o644))
	check(t, os.WriteFile(r.a+"plain/disk.img", nil, 0o666))
	check(t, os.Symlink("../private/disk.img", r.a+"link/disk.img"))
	check(t, r.ctl("used", "writeback on"))
	check(t, os.WriteFile(r.b+"used/table", nil, 0o644))
	for _, c := range []struct {
		dir    string
		uid    uint32
		advice string
	}{
		{"plain", 0, "trust-disk"},
		{"link", 0, "links are not followed"},
		{"used", 0, "dcctl volume import"},
		{"private", 61001, "read and write"},
		{"readable", 61001, "read and write"},
		{"empty", 61001, "may not create"},
	} {
		_, err := r.files[0].DiskImage(r.job(c.uid), r.attr(c.dir).Ino)
		if err == nil || !strings.Contains(err.Error(), c.advice) {
			t.Errorf("%s: %v, want %q", c.dir, err, c.advice)
		}
	}
}

func TestNoDiskImageIsMadeBeforeItsFormat(t *testing.T) {
	shut := func() error { return dc.Errorf(dc.Unsupported, "", "", "not finalized") }
	r := newDiskRig(t, datatest.Formats(dc.Formats{}.With(dc.Format014, shut)))
	_, err := r.files[0].DiskImage(r.job(0), file.Root)
	r.wantError("DiskImage", err, dc.Unsupported)
	check(t, os.WriteFile(r.a+"disk.img", nil, 0o600))
	r.wantError("trust-disk", r.ctl("", "trust-disk"), unix.EOPNOTSUPP)
}

func TestCopiesOfADiskHaveItsMarkOfThatMoment(t *testing.T) {
	r := newDiskRig(t)
	check(t, os.Mkdir(r.a+"d", 0o755))
	check(t, r.ctl("d", "trash 1h\nquota bytes 1M\nreplicas 2"))
	_, err := r.files[0].DiskImage(r.job(0), r.attr("d").Ino)
	check(t, cmp.Or(err, r.ctl("d", "snapshot new")))
	held := r.disk("d")
	check(t, r.ctl("d", "snapshot member"))
	held = r.attach(held, 2, true)
	check(t, r.commit(2, held, "work"))
	check(t, r.ctl("d", "snapshot worker"))

	check(t, os.Rename(r.a+"d", r.a+"e"))
	check(t, os.Remove(r.a+"e/disk.img"))
	check(t, os.Rename(r.a+"e/.dc/trash/disk.img", r.a+"e/disk.img"))
	r.wantImage("e", "work", held.Disk)
	check(t, r.ctl("e", "trust-disk"))
	r.wantImage("e", "work", file.Disk{Image: true, Token: 3})
	r.wantError("the worker after trust-disk", r.commit(2, held, "late"), dc.Stale)

	for _, c := range []struct {
		snapshot, text string
		mark           file.Disk
	}{
		{"worker", "work", file.Disk{Image: true, Untrusted: true}},
		{"member", "ext4", file.Disk{Image: true}},
		{"new", "", file.Disk{Image: true, New: true}},
	} {
		check(t, r.ctl("", "clone e/.dc/snapshots/"+c.snapshot+" "+c.snapshot))
		r.wantImage(c.snapshot, c.text, c.mark)
		check(t, r.ctl("e", "rollback "+c.snapshot))
		r.wantImage("e", c.text, c.mark)
		check(t, r.commit(2, r.attach(r.attr("e/disk.img"), 2, true), "used"))
	}
}
