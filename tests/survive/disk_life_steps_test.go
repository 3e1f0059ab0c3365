package survive

import (
	"fmt"
	"maps"
	"path/filepath"
	"strconv"
	"strings"

	"missingos/tests/internal/daemons"
)

// The steps of a diskLife. Each begins with the disk mounted, and leaves its service running or about to.

func (l *diskLife) holder() int {
	node, err := strconv.Atoi(strings.TrimPrefix(l.sh("cat jobs/life/tasks/0/node"), "n"))
	must(l.t, err)
	return node
}

// stop ends the job, the holder's node, all nodes at once, or all one by one with the holder last.
func (l *diskLife) stop() {
	switch node := l.holder(); l.r.IntN(4) {
	case 0:
		l.end()
		l.start()
	case 1:
		l.c.Stop(node)()
	case 2:
		l.c.Stop(1, 2, 3)()
	default:
		for _, start := range []func(){l.c.Stop(node%3 + 1), l.c.Stop((node+1)%3 + 1), l.c.Stop(node)} {
			start()
		}
	}
	clear(l.unsynced)
	l.c.AwaitWhole()
}

func (l *diskLife) crash() {
	l.c.Kill(pick(l.r, []int{l.holder()}, []int{1, 2, 3})...)()
	l.c.AwaitWhole()
	l.compare(l.unsynced)
}

func (l *diskLife) grow() {
	l.sizeMiB += 16
	l.submit()
	l.awaitTask(fmt.Sprintf("[ $(df --output=size -BM . | tr -dc 0-9) -gt %d ]", l.sizeMiB-16))
}

// fill writes until the file system, a quota or the cluster is full. It removes that file while they still are.
func (l *diskLife) fill() {
	var inDoubt map[string]bool
	switch l.r.IntN(3) {
	case 1:
		l.sh("echo quota bytes $(($(du -m %s/disk.img | cut -f1) + 3))M > %[1]s/.dc/ctl", l.source)
		defer l.sh("echo quota off > %s/.dc/ctl", l.source)
		inDoubt = l.unsynced
	case 2:
		defer l.c.FillAll()()
		inDoubt = l.unsynced
	}
	if _, err := l.inTask("cat /dev/urandom > filler || { sync -f .; false; }"); err == nil {
		l.t.Fatal("the disk has no end")
	}
	l.awaitTask("rm -f filler; sync -f .")
	l.compare(inDoubt)
}

func (l *diskLife) nextSource() string {
	l.serial++
	return fmt.Sprint("data/v/", l.serial)
}

const waitsForSource = "grep -q 'removed or moved while a task held it' jobs/life/why"

// rename moves the source away under its holder. Then that is undone, or the job gets the new path.
func (l *diskLife) rename() {
	moved := l.nextSource()
	l.sh("mv %s %s", l.source, moved)
	l.change()
	l.end()
	l.submit()
	l.await(waitsForSource)
	if l.r.IntN(2) == 0 {
		l.sh("mv -T %s %s", moved, l.source)
		return
	}
	l.end() // an update would be rolled back to the old path if the next step failed its task
	l.source = moved
	l.submit()
}

func (l *diskLife) snapshot() {
	l.sh("echo snapshot %d > %s/%s/.dc/ctl",
		len(l.snapshots), daemons.Mount(l.c.Dir, 1+l.r.IntN(daemons.Nodes)), l.source)
	l.snapshots = append(l.snapshots, maps.Clone(l.files))
}

func (l *diskLife) rollBack() {
	if len(l.snapshots) == 0 {
		l.snapshot()
		l.change()
	}
	to := l.r.IntN(len(l.snapshots))
	l.end()
	l.sh("echo rollback %d > %s/.dc/ctl", to, l.source)
	l.files = maps.Clone(l.snapshots[to])
	l.start()
}

func (l *diskLife) backUp() {
	_, err := l.c.Dcctl(1+l.r.IntN(daemons.Nodes), "backup", "create", filepath.Join(l.c.Dir, "backup"))
	must(l.t, err)
	l.backup, l.backedUp = maps.Clone(l.files), l.source
}

// restore follows the loss of the source under its holder, which must wait for it.
func (l *diskLife) restore() {
	if l.backup == nil {
		l.backUp()
		l.change()
	}
	l.sh("mv %s %s; echo restart > jobs/life/ctl", l.source, l.nextSource())
	l.await(waitsForSource)
	mount := daemons.Mount(l.c.Dir, 1)
	_, err := l.c.Dcctl(1, "backup", "restore", filepath.Join(l.c.Dir, "backup"), filepath.Join(mount, l.backedUp),
		"--to", filepath.Join(mount, l.source))
	must(l.t, err)
	l.files, l.snapshots = maps.Clone(l.backup), nil
	clear(l.unsynced)
}
