package upgrade

import (
	"fmt"
	"os"

	"missingos/tests/need"
)

// diskSpec takes a node. The task keeps a file on its disk open. In each round it appends to that, and copies it to
// /dc/data without the page cache. A second attempt would show as a second line "started".
const diskSpec = `#!/bin/sh -e
#dc name=disk type=service cpu=0.1 constraints=node==%s volumes=/disk=/dc/data/disk/source:disk=16M
exec 3>> /disk/journal
echo started >&3
for round in $(seq 100); do
	until [ -e /dc/data/disk/round-$round ]; do sleep 0.2; done
	echo $round >&3
	sync /disk/journal
	dd if=/disk/journal of=/dc/data/disk/copy iflag=direct bs=4K status=none
done
`

// A disk is a volume with a filesystem of its own, and the task that has it mounted.
type disk struct {
	*cluster
	round   int
	journal string // what the task has been asked to write
}

func (c *cluster) mountDisk(m *machine) *disk {
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		need.Missing(c.t, "/dev/loop-control")
	}
	must(c.t, os.Mkdir(m.mount()+"/data/disk", 0o755))
	must(c.t, os.WriteFile(m.mount()+"/jobs/new", fmt.Appendf(nil, diskSpec, m.name), 0o644))
	return &disk{cluster: c, journal: "started\n"}
}

// goesOn waits for another synced write of the task's first attempt.
func (d *disk) goesOn() {
	d.t.Helper()
	mount := d.nodes[0].mount()
	d.round++
	d.journal += fmt.Sprintln(d.round)
	must(d.t, os.WriteFile(fmt.Sprint(mount, "/data/disk/round-", d.round), nil, 0o644))
	d.await("the task has written to its disk", func() error {
		if got, _ := os.ReadFile(mount + "/data/disk/copy"); string(got) != d.journal {
			status, _ := os.ReadFile(mount + "/jobs/disk/tasks/0/status")
			return fmt.Errorf("the disk has %q, want %q; the task's status:\n%s", got, d.journal, status)
		}
		return nil
	})
}

// verifyOn stops the task, and reads the disk on another node, which has only what was stored.
func (d *disk) verifyOn(m *machine) {
	d.t.Helper()
	got := run(d.t, "", "bash", "-ec", `cd "$1/jobs"
		echo stop > disk/ctl
		echo "{name: reader, constraints: [node == $2], cpu: 0.1, command: [cat, /disk/journal],
			volumes: ['/disk=/dc/data/disk/source:disk=16M']}" | cat > new
		timeout 180 cat reader/{wait,tasks/0/stdout}`, "bash", m.mount(), m.name)
	if want := "succeeded\n" + d.journal; got != want {
		d.t.Errorf("reading the disk on %s: got %q, want %q", m.name, got, want)
	}
}
