package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// refusedClaims is a client that, while it has a refusal, has no claims and gets that error when it asks for one.
type refusedClaims struct {
	*client.Data
	refusal atomic.Pointer[dc.Error]
}

func (r *refusedClaims) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	if err := r.refusal.Load(); err != nil {
		return err
	}
	return r.Data.Claim(ctx, ino, want, reclaim)
}

func (r *refusedClaims) Claimed(ino file.Ino) (file.Claim, uint64, error) {
	if r.refusal.Load() != nil {
		return 0, 0, nil
	}
	return r.Data.Claimed(ino)
}

func TestAWriteIsKeptWithoutAClaim(t *testing.T) { // not parallel: a fork's close would publish
	service := &refusedClaims{Data: datatest.New(t, 1).Client(1)}
	dir := mountOf(t, service, 1)
	t.Run("a signal ends the wait for a new leader", func(t *testing.T) {
		fd := open(t, dir+"/signal", unix.O_CREAT|unix.O_WRONLY, 0o644)
		service.refusal.Store(dc.Errorf(dc.Interrupted, "claim", "", "interrupted"))
		_, err := unix.Write(fd, []byte("kept"))
		service.refusal.Store(nil)
		check(t, errors.Join(err, unix.Fsync(fd)))
		wantContent(t, dir+"/signal", "kept")
	})
	t.Run("the leader has not heard that all nodes are upgraded", func(t *testing.T) {
		service.refusal.Store(dc.Errorf(dc.Unsupported, "format", "", "a node is not upgraded"))
		check(t, os.WriteFile(dir+"/upgrade", []byte("kept"), 0o644))
		wantContent(t, dir+"/upgrade", "kept")
	})
}

func TestANodeThatWasCutOffKeepsItsPartOfAFileOfManyExtents(t *testing.T) { // not parallel, likewise
	c := datatest.New(t, 3)
	a, b := mount(t, c, 2), mount(t, c, 1)
	const last = 2 * (file.MaxExtentsPage + 100)
	files := []struct {
		name         string
		first, later int64 // where the node that is cut off writes, and then the other, counted from last
		want         string
		wantSync     error
	}{
		{"/own", 0, 1, "aB", nil},
		{"/hole", 1, 0, "Ba", nil},
		{"/same", 0, 0, "B", unix.ESTALE},
	}
	var fds []int
	for _, f := range files {
		fd := open(t, a+f.name, unix.O_CREAT|unix.O_WRONLY, 0o644)
		for off := int64(0); off <= last; off += 2 {
			_, err := unix.Pwrite(fd, []byte("."), off)
			check(t, err)
		}
		check(t, unix.Fsync(fd))
		fds = append(fds, open(t, a+f.name, unix.O_WRONLY, 0))
	}
	for i, f := range files {
		_, err := unix.Pwrite(fds[i], []byte("a"), last+f.first)
		check(t, err)
	}
	c.Deafen(2, true)
	defer c.Deafen(2, false)
	for _, f := range files {
		fd := open(t, b+f.name, unix.O_WRONLY, 0)
		_, err := unix.Pwrite(fd, []byte("B"), last+f.later)
		check(t, errors.Join(err, unix.Fsync(fd)))
	}
	c.Deafen(2, false)
	for i, f := range files {
		wantErr(t, unix.Fsync(fds[i]), f.wantSync)
		got, err := os.ReadFile(b + f.name)
		check(t, err)
		if end := string(got[last:]); end != f.want {
			t.Errorf("%s ends in %q, want %q", f.name, end, f.want)
		}
	}
}

func TestNewFilesNeedNoRequestForClaims(t *testing.T) {
	t.Parallel()
	const files = 40
	var requests atomic.Int32
	count := func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.DataClaimRequest); ok {
			requests.Add(1)
		}
		return deliver(ctx)
	}
	dir := mount(t, datatest.New(t, 1, datatest.LongLeases(), datatest.Through(count)), 1)
	for i := range files {
		write(t, fmt.Sprint(dir, "/", i), "small")
		wantContent(t, fmt.Sprint(dir, "/", i), "small")
	}
	if got := requests.Load(); got >= files { // a few may follow a lease that has lapsed
		t.Errorf("%d requests for claims on %d new files", got, files)
	}
}
