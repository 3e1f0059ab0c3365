package datafs_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// publishAt writes n bytes and publishes them, as the close of a duplicate does.
func publishAt(fd int, off int64, n int) error {
	if _, err := unix.Pwrite(fd, []byte(pattern(n)), off); err != nil {
		return err
	}
	twin, err := unix.Dup(fd)
	if err != nil {
		return err
	}
	return unix.Close(twin)
}

// watchedCommits is a client with claims that records its commits of blocks, and can delay one.
type watchedCommits struct {
	*client.Data
	before  atomic.Pointer[func()] // called once, before the next such commit
	mu      sync.Mutex
	commits []file.Commit // those that succeeded
}

func (w *watchedCommits) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if len(c.Blocks) == 0 {
		return w.Data.Commit(ctx, c)
	}
	if before := w.before.Swap(nil); before != nil {
		(*before)()
	}
	a, err := w.Data.Commit(ctx, c)
	if err == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.commits = append(w.commits, c)
	}
	return a, err
}

func (w *watchedCommits) take() (commits []file.Commit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	commits, w.commits = w.commits, nil
	return commits
}

func (w *watchedCommits) wantOneDurable(t *testing.T) {
	t.Helper()
	if commits := w.take(); len(commits) != 1 || !commits[0].Blocks[0].Durable {
		t.Errorf("want one commit of a block that is on disk, got %+v", commits)
	}
}

func TestAPageThatAnotherNodeSyncedGetsNoUnsyncedBlock(t *testing.T) { // not parallel: a fork's close would publish
	const odd = 70_001
	c := datatest.New(t, 3)
	service := &watchedCommits{Data: c.Client(1)}
	a, b := mountOf(t, service, 1), mount(t, c, 2)
	t.Run("between two commits", func(t *testing.T) {
		fd := open(t, a+"/stream", unix.O_CREAT|unix.O_WRONLY, 0o644)
		check(t, publishAt(fd, 0, odd))
		check(t, unix.Fsync(open(t, b+"/stream", unix.O_RDONLY, 0)))
		service.take()
		check(t, publishAt(fd, odd, odd))
		service.wantOneDurable(t)
	})
	t.Run("while a commit is on its way", func(t *testing.T) {
		fd := open(t, a+"/late", unix.O_CREAT|unix.O_WRONLY, 0o644)
		var st unix.Stat_t
		check(t, unix.Fstat(fd, &st))
		service.before.Store(new(func() { // its own client's commit needs no recall, like one after a lost claim
			ctx := dc.WithPrincipal(t.Context(), dc.Principal{UID: st.Uid, GID: st.Gid})
			first := file.Commit{Ino: file.Ino(st.Ino), Inline: []byte("synced"), Mtime: 1}
			if _, err := service.Data.Commit(ctx, first); err != nil {
				t.Error(err)
			}
		}))
		check(t, publishAt(fd, 100, odd))
		service.wantOneDurable(t)
	})
}

func TestFsyncCoversWhatAnotherNodeWroteSinceTheOpen(t *testing.T) { // not parallel, likewise
	const odd = 70_001
	c := datatest.New(t, 3)
	service := &journalled{Service: c.Client(1)}
	a, b := mountOf(t, service, 1), mount(t, c, 2)
	for name, own := range map[string]int{"/only synced": 0, "/written in the same page": odd} {
		fd := open(t, a+name, unix.O_CREAT|unix.O_WRONLY, 0o644)
		check(t, unix.Fsync(fd))
		check(t, os.WriteFile(b+name, []byte(pattern(odd)), 0))
		check(t, errors.Join(publishAt(fd, odd, own), unix.Fsync(fd)))
		if steps := service.take(); !strings.HasSuffix(steps, "s") {
			t.Errorf("%s: %q, want a sync at the end", name, steps)
		}
		check(t, unix.Fsync(fd))
		if steps := service.take(); steps != "" {
			t.Errorf("%s: %q for a second fsync", name, steps)
		}
	}
}

func TestAStreamOfOddWritesArrivesWhole(t *testing.T) {
	a, b := two(t)
	fd := open(t, a+"/stream", unix.O_CREAT|unix.O_WRONLY, 0o644)
	part := pattern(100_001)
	parts := 20 * dc.MiB / len(part)
	for range parts {
		_, err := unix.Write(fd, []byte(part))
		check(t, err)
	}
	check(t, unix.Fsync(fd))
	if got, err := os.ReadFile(b + "/stream"); err != nil || string(got) != strings.Repeat(part, parts) {
		t.Errorf("another node reads other bytes, %d of %d: %v", len(got), parts*len(part), err)
	}
}
