package datafs_test

import (
	"context"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func (r *diskRig) open(held file.Attr) *datafs.Image {
	r.Helper()
	image, err := r.files[held.Disk.Node-1].OpenImage(r.job(0), held.Ino, held.Disk.Token)
	check(r.T, err)
	r.Cleanup(image.Close)
	return image
}

func TestTheHolderOfADiskNeverReadsWhatAUserHasBuffered(t *testing.T) {
	r := newDiskRig(t)
	check(t, os.Mkdir(r.a+"d", 0o755))
	check(t, os.WriteFile(r.a+"d/disk.img", []byte("ext4"), 0o600))
	f, err := os.OpenFile(r.a+"d/disk.img", os.O_RDWR, 0)
	check(t, err)
	defer f.Close()
	marked, err := r.c.Client(1).TrustDisk(r.daemon(), r.attr("d/disk.img").Ino) // the open file does not hear of it
	check(t, err)
	_, _ = f.WriteAt([]byte("evil and more"), 0) // it fails now or at the sync

	image, got := r.open(r.attach(marked, 1, false)), make([]byte, 4)
	if check(t, image.ReadAt(r.job(0), got, 0)); string(got) != "ext4" || image.Attr().Size != 4 {
		t.Errorf("the holder reads %q of %d bytes", got, image.Attr().Size)
	}
	check(t, image.WriteAt(r.job(0), []byte("E"), 0))
	_, err = f.WriteAt([]byte("evil"), 0)
	r.wantError("a write beside the holder's", err, unix.EPERM)
	check(t, image.Flush(r.job(0)))
	r.wantImage("d", "Ext4", file.Disk{Image: true, Node: 1, Token: 2})
}

func TestEveryCallOnADiskFailsAfterARefusedWrite(t *testing.T) {
	var refuse atomic.Bool
	r := newDiskRig(t, datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		if c, ok := q.(*dcpb.DataCommitRequest); ok && refuse.Load() {
			c.DiskToken = 0
		}
		return deliver(ctx)
	}))
	image := r.open(r.disk("d"))
	refuse.Store(true)
	check(t, image.WriteAt(r.job(0), []byte("lost"), 0))
	for range 2 {
		r.wantError("flush", image.Flush(r.job(0)), dc.NotOwner)
		r.wantError("read", image.ReadAt(r.job(0), make([]byte, 4), 0), dc.NotOwner)
	}
}

func TestAMappingFromBeforeTheMarkChangesNoDiskImage(t *testing.T) {
	r := newDiskRig(t)
	check(t, os.WriteFile(r.a+"disk.img", []byte("ext4"), 0o600))
	store := child(t, storePath+"="+r.a+"disk.img")
	store("")
	check(t, r.ctl("", "trust-disk"))
	image, got := r.open(r.attach(r.attr("disk.img"), 1, false)), make([]byte, 4)
	if answer := store("0 sync"); strings.Contains(answer, "<nil>") {
		t.Errorf("the mapping process says %q, want an error", answer)
	}
	if check(t, image.ReadAt(r.job(0), got, 0)); string(got) != "ext4" {
		t.Errorf("the holder reads %q", got)
	}
	check(t, image.Flush(r.job(0)))
	wantContent(t, r.b+"disk.img", "ext4")
}
