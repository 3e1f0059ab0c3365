package survive

import (
	"crypto/md5"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/need"
)

// diskFiles has the checksum of each file of a disk, by name.
type diskFiles map[string]string

// A diskLife is a service with a disk, and the model of that disk's files.
type diskLife struct {
	t *testing.T
	c *daemons.Cluster
	r *rand.Rand

	source  string // below /dc
	sizeMiB int
	serial  int

	files     diskFiles
	unsynced  map[string]bool // the names that a crash may leave in any state
	snapshots []diskFiles     // of the present source directory; their names are their positions
	backup    diskFiles       // the last one
	backedUp  string          // the source at that time
}

func TestADiskKeepsItsFilesThroughItsLife(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("it waits for leases, and needs root")
	}
	need.Program(t, "e2fsck")
	first := setting(t, "DC_SURVIVE_SEED", 1, 1)
	for i := range setting(t, "DC_SURVIVE_SEEDS", 3, 30) {
		t.Run(fmt.Sprint("seed", first+i), func(t *testing.T) {
			t.Parallel()
			l := &diskLife{
				t: t, c: daemons.Start(t, binaries.Real, os.Getenv("DC_SURVIVE_BIN")), source: "data/v/0", sizeMiB: 16,
				r: rand.New(rand.NewPCG(uint64(first+i), 0)), files: diskFiles{}, unsynced: map[string]bool{},
			}
			l.run()
		})
	}
}

// run takes each kind of step at least once, each right after writes that are not synced.
func (l *diskLife) run() {
	kinds := map[string]func(){
		"stop": l.stop, "crash": l.crash, "grow": l.grow, "fill": l.fill, "rename": l.rename,
		"snapshot": l.snapshot, "rollback": l.rollBack, "backup": l.backUp, "restore": l.restore,
	}
	steps := slices.Sorted(maps.Keys(kinds))
	steps = append(steps, "stop", pick(l.r, steps...), pick(l.r, steps...))
	l.r.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	l.start()
	for _, step := range steps {
		l.t.Log(step)
		l.change()
		kinds[step]()
		l.compare(nil)
	}
	l.end()
	l.sh("e2fsck -fn %s/disk.img", l.source)
}

func (l *diskLife) sh(format string, args ...any) string {
	l.t.Helper()
	out, err := l.c.Sh(fmt.Sprintf(format, args...))
	must(l.t, err)
	return strings.TrimSpace(out)
}

func (l *diskLife) await(script string) {
	l.t.Helper()
	l.c.Await(script, func() error { _, err := l.c.Sh(script); return err })
}

func (l *diskLife) inTask(script string) (string, error) {
	return l.c.Dcctl(1, "job", "exec", "life", "0", "--", "sh", "-ec", "cd /v; "+script)
}

// awaitTask runs a script, which must bear repeating, as soon as the service has its disk.
func (l *diskLife) awaitTask(script string) (out string) {
	l.t.Helper()
	l.c.Await("the service", func() (err error) {
		if out, err = l.inTask(script); err != nil {
			state, _ := l.c.Sh("cat jobs/life/{why,tasks/0/status}")
			err = errors.Join(err, errors.New(state))
		}
		return err
	})
	return out
}

func (l *diskLife) submit() {
	l.sh(`printf '#!/bin/sh\n#dc name=life type=service restart.delay=100ms constraints=node!=n%d `+
		`volumes=/v=/dc/%s:disk=%dM\nexec sleep infinity\n' > jobs/new`, 1+l.r.IntN(daemons.Nodes), l.source, l.sizeMiB)
}

func (l *diskLife) start() {
	l.submit()
	l.awaitTask("true")
}

func (l *diskLife) end() {
	l.sh("echo %s > jobs/life/ctl; cat jobs/life/wait", pick(l.r, "stop", "kill"))
	clear(l.unsynced)
}

// change writes, renames and removes some files. It may sync the first of those changes.
func (l *diskLife) change() {
	var script []string
	for i := range 6 {
		name, other := fmt.Sprint("f", l.r.IntN(12)), fmt.Sprint("f", l.r.IntN(12))
		l.unsynced[name] = true
		switch kind := l.r.IntN(5); {
		case kind == 0 && i < 3:
			script = append(script, "sync -f .")
			clear(l.unsynced)
		case kind == 1:
			script = append(script, "rm -f "+name)
			delete(l.files, name)
		case kind == 2 && l.files[name] != "" && name != other:
			script = append(script, "mv "+name+" "+other)
			l.files[other], l.unsynced[other] = l.files[name], true
			delete(l.files, name)
		default:
			from, lines, sum := l.r.IntN(1e6), 1+l.r.IntN(30000), md5.New()
			for line := range lines {
				fmt.Fprintln(sum, from+line)
			}
			script = append(script, fmt.Sprintf("seq %d %d > %s", from, from+lines-1, name))
			l.files[name] = fmt.Sprintf("%x", sum.Sum(nil))
		}
	}
	_, err := l.inTask(strings.Join(script, "; "))
	must(l.t, err)
}

// compare checks the disk against the model, which takes over what it finds of the names in doubt.
func (l *diskLife) compare(inDoubt map[string]bool) {
	l.t.Helper()
	found := diskFiles{}
	for line := range strings.Lines(l.awaitTask("ls | xargs -r md5sum")) {
		words := strings.Fields(line)
		found[words[1]] = words[0]
	}
	for name := range inDoubt {
		if l.files[name] = found[name]; found[name] == "" {
			delete(l.files, name)
		}
	}
	if !maps.Equal(found, l.files) {
		l.t.Fatalf("the disk has\n%v, want\n%v\n%s", found, l.files, l.sh("cat jobs/life/tasks/0/status"))
	}
}
