package datafs_test

import (
	"context"
	"errors"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/client"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/tests/need"
)

// SQLite never recovers from a failed unlock while another of its connections is open.
func TestAnUnlockOnAFullDiskSucceedsOnceAnFsyncHasFailed(t *testing.T) {
	n := newRestartingNode(t)
	write(t, n.other+"/f", "old")
	fd, other := open(t, n.data+"/f", unix.O_RDWR, 0), open(t, n.other+"/f", unix.O_RDONLY, 0)
	check(t, errors.Join(lockRange(fd, unix.F_SETLK, unix.F_WRLCK, 0, 1), pwrite(fd, "new", 0)))
	n.full.Store(true)
	defer n.full.Store(false)
	wantErr(t, lockRange(fd, unix.F_SETLK, unix.F_RDLCK, 0, 1), unix.ENOSPC) // nobody has been told yet
	wantErr(t, unix.Fsync(fd), unix.ENOSPC)
	check(t, lockRange(fd, unix.F_SETLK, unix.F_RDLCK, 0, 1))
	check(t, lockRange(fd, unix.F_SETLK, unix.F_UNLCK, 0, 1))

	check(t, lockRange(other, unix.F_SETLK, unix.F_RDLCK, 0, 1))
	n.full.Store(false)
	wantErr(t, unix.Fsync(fd), unix.EIO)
	check(t, unix.Fsync(fd))
	if here, there := content(fd), content(other); here != there {
		t.Errorf("the writer reads %s, and the next holder %s", here, there)
	}
	wantContent(t, n.other+"/f", "old")
}

// fillingService refuses all commits after a number of them, until left is set again.
type fillingService struct {
	*client.Data
	left *atomic.Int64
}

func (s fillingService) Commit(ctx context.Context, c file.Commit) (file.Attr, error) {
	if s.left.Add(-1) < 0 {
		return file.Attr{}, dc.Errorf(dc.NoSpace, "commit", "", "the test says so")
	}
	return s.Data.Commit(ctx, c)
}

// sqliteSessions keeps one connection open, and inserts through a new one for each line.
const sqliteSessions = `
import sqlite3, sys
idle = sqlite3.connect(sys.argv[1], isolation_level=None)
idle.execute("create table t(a)")
for line in sys.stdin:
    db = sqlite3.connect(sys.argv[1], timeout=0, isolation_level=None)
    try:
        db.execute("insert into t values (randomblob(20000))")
        answer = db.execute("pragma integrity_check").fetchone()[0]
    except sqlite3.Error as error:
        answer = error
    db.close()
    print(answer, flush=True)
`

func TestSQLiteGoesOnAfterTheDiskWasFullAtAnyStepOfACommit(t *testing.T) {
	need.Program(t, "python3")
	const plenty = 1 << 30
	s := fillingService{datatest.New(t, 3).Client(1), new(atomic.Int64)}
	s.left.Store(plenty)
	insert := converse(t, exec.Command("python3", "-c", sqliteSessions, mountOf(t, s, 1)+"/db"))
	wantAnswer(t, insert(""), "ok")
	for step := int64(0); ; step++ {
		s.left.Store(step)
		first := insert("")
		if s.left.Swap(plenty) >= 0 { // the disk has not filled
			wantAnswer(t, first, "ok")
			return
		}
		var answers []string // each earlier loss fails one fsync
		for !slices.Contains(answers, "ok\n") {
			if answers = append(answers, insert("")); len(answers) > 5 {
				t.Fatalf("after a full disk at step %d, SQLite says %q", step, answers)
			}
		}
	}
}
