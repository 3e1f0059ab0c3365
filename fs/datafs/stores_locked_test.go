package datafs_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs"
	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/tests/need"
)

// lockedCounter increments the first byte of a mapped file under a lock, as often as each line says.
const lockedCounter = `
import fcntl, mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR); counter = mmap.mmap(fd, 1)
for line in sys.stdin:
    try:
        for _ in range(int(line)):
            fcntl.lockf(fd, fcntl.LOCK_EX, 1)
            counter[0] = value = (counter[0] + 1) % 256
            fcntl.lockf(fd, fcntl.LOCK_UN, 1)
        print(value, flush=True)
    except OSError as e:
        print(e, flush=True)
os._exit(0)
`

func countIn(t *testing.T, path string) (add func(string) string) {
	need.Program(t, "python3")
	return converse(t, exec.Command("python3", "-c", lockedCounter, path))
}

// postponing has a counter store until an unlock has left its store in the kernel, and gives the count.
func postponing(t *testing.T, service datafs.Service, path string, add func(string) string) (count byte) {
	t.Helper()
	ino := inodeOf(t, path)
	version := func() uint64 {
		a, err := service.Stat(dc.WithPrincipal(t.Context(), dc.System(2)), ino, 0)
		check(t, err)
		return a.Version
	}
	eventually(t, func() error {
		before := version()
		if _, err := fmt.Sscan(add("1"), &count); err != nil || version() != before {
			return errors.Join(err, errors.New("each unlock commits"))
		}
		return nil
	})
	return count
}

func inodeOf(t *testing.T, path string) file.Ino {
	t.Helper()
	var st unix.Stat_t
	check(t, unix.Stat(path, &st))
	return file.Ino(st.Ino)
}

type countedCommits struct {
	*client.Data
	commits atomic.Int32
}

func (c *countedCommits) Commit(ctx context.Context, commit file.Commit) (file.Attr, error) {
	c.commits.Add(1)
	return c.Data.Commit(ctx, commit)
}

func TestUnlocksCommitStoresOnlyForAnotherUserOfTheFile(t *testing.T) {
	c := datatest.New(t, 3, datatest.Leases(2*time.Second))
	service := &countedCommits{Data: c.Client(2)}
	a, b := mountOf(t, service, 2)+"/f", mount(t, c, 1)+"/f"
	write(t, a, "\x00")
	reader, add := open(t, b, unix.O_RDONLY|unix.O_CLOEXEC, 0), countIn(t, a)
	postponing(t, service, a, add)
	before := service.commits.Load()
	add("100")
	if commits := service.commits.Load() - before; commits > 10 { // the kernel writes back when it likes
		t.Errorf("100 unlocks have cost %d commits", commits)
	}

	wantRead := func(how string) {
		t.Helper()
		want, got := postponing(t, service, a, add), []byte{0}
		if how == "under a lock" {
			check(t, unix.Flock(reader, unix.LOCK_SH))
		}
		if _, err := unix.Pread(reader, got, 0); err != nil || got[0] != want {
			t.Errorf("another node reads %d, %v %s; want %d", got[0], err, how, want)
		}
	}
	wantRead("without a lock")
	wantRead("under a lock")
}

func TestPostponedStoresReachTheNextHolder(t *testing.T) {
	for name, event := range map[string]func(*testing.T, *restartingNode){
		"at once":         func(*testing.T, *restartingNode) {},
		"after a restart": func(t *testing.T, n *restartingNode) { n.restart(t, nil) },
		"from a new leader": func(_ *testing.T, n *restartingNode) {
			for _, g := range n.c.Groups {
				g.Resign()
				g.Lead()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newRestartingNode(t, datatest.Leases(2*time.Second))
			task := n.runTask(t)
			write(t, n.data+"/f", "\x00")
			reader, add := open(t, n.other+"/f", unix.O_RDONLY|unix.O_CLOEXEC, 0), countIn(t, task.data+"/f")
			count := postponing(t, n.service, task.data+"/f", add)
			event(t, n)
			check(t, unix.Flock(reader, unix.LOCK_SH))
			wantContent(t, n.other+"/f", string([]byte{count}))
			wantAnswer(t, countIn(t, n.other+"/f")("1"), fmt.Sprint(count+1))
			wantAnswer(t, add("1"), fmt.Sprint(count+2))
			n.wantLost(t, task.guest.Attempt, false)
		})
	}
}

// insistentLocker calls a function when it has to wait for another node's stores.
type insistentLocker struct {
	*client.Data
	insists func()
}

func (l insistentLocker) Claim(ctx context.Context, ino file.Ino, want file.Claim, reclaim bool) error {
	if want == file.ClaimLocks {
		l.insists()
	}
	return l.Data.Claim(ctx, ino, want, reclaim)
}

func (l insistentLocker) Conflict(ctx context.Context, wanted file.Lock) (file.Lock, bool, error) {
	l.insists()
	return l.Data.Conflict(ctx, wanted)
}

// The node has lost its claims, but not its locks.
func TestTheNextHolderWaitsForStoresOfANodeThatIsCutOffBriefly(t *testing.T) {
	n := newRestartingNode(t, datatest.LongLeases())
	task, heal := n.runTask(t), func() { n.c.Deafen(2, false) }
	defer heal()
	third := mountOf(t, insistentLocker{n.c.Client(3), heal}, 3)
	write(t, n.data+"/f", "\x00")
	add := countIn(t, task.data+"/f")
	count := postponing(t, n.service, task.data+"/f", add)
	n.c.Deafen(2, true)
	wantAnswer(t, countIn(t, third+"/f")("1"), fmt.Sprint(count+1))
	wantAnswer(t, add("1"), fmt.Sprint(count+2))
	n.wantLost(t, task.guest.Attempt, false)
}

func TestALoneProgramKeepsItsPostponedStoresThroughTheLossOfItsNodesLocks(t *testing.T) {
	n := newRestartingNode(t, datatest.LongLeases(), datatest.ShortLocks())
	task := n.runTask(t)
	write(t, n.data+"/f", "\x00")
	add := countIn(t, task.data+"/f")
	count := postponing(t, n.service, task.data+"/f", add)
	n.c.Oversleep(2, 2*file.LockExpiry)
	wantAnswer(t, add("1"), fmt.Sprint(count+1))
	wantAnswer(t, countIn(t, n.other+"/f")("1"), fmt.Sprint(count+2))
	n.wantLost(t, task.guest.Attempt, false)
}

func TestTheNextHolderWaitsForStoresThatCannotBePublishedYet(t *testing.T) {
	n := newRestartingNode(t, datatest.Leases(2*time.Second))
	makeRoom := func() { n.full.Store(false) }
	defer makeRoom()
	third := mountOf(t, insistentLocker{n.c.Client(3), makeRoom}, 3)
	write(t, n.data+"/f", "\x00")
	count := postponing(t, n.service, n.data+"/f", countIn(t, n.data+"/f"))
	n.full.Store(true)
	wantAnswer(t, countIn(t, third+"/f")("1"), fmt.Sprint(count+1))
}

func TestPostponedStoresOfANodeThatWasCutOffUndoNothing(t *testing.T) {
	n, page := newRestartingNode(t, datatest.LongLeases()), os.Getpagesize()
	task := n.runTask(t)
	check(t, os.WriteFile(n.data+"/f", make([]byte, 2*page), 0o644))
	postponing(t, n.service, task.data+"/f", countIn(t, task.data+"/f"))
	n.c.Deafen(2, true)
	writeAt(t, n.other+"/f", "B", int64(page))
	want, err := os.ReadFile(n.other + "/f")
	check(t, err)
	n.c.Deafen(2, false)
	eventually(t, func() error {
		if n.files.Lost(task.guest.Attempt) == "" {
			return errors.New("the task goes on")
		}
		return nil
	})
	wantContent(t, n.other+"/f", string(want))
}

func TestUnlocksCommitStoresUntilTheUpgradeIsFinalized(t *testing.T) {
	c := datatest.New(t, 3)
	service := &countedCommits{Data: c.Client(2)}
	dir, _ := mountRoom(t, service, 2, func(cfg *datafs.Config) {
		cfg.Formats = cfg.Formats.With(dc.Format016, func() error { return dc.Unsupported })
	})
	write(t, dir+"/f", "\x00")
	before := service.commits.Load()
	wantAnswer(t, countIn(t, dir+"/f")("5"), "5")
	if commits := service.commits.Load() - before; commits < 5 {
		t.Errorf("5 unlocks have cost %d commits", commits)
	}
}
