package model

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// diskWriterJob is completed with its name, and fills a disk with new bytes and their checksum.
const diskWriterJob = `#!/bin/sh -e
#dc name=%s constraints=faults==yes volumes=/v=/dc/data/shared/disk:disk=16M
head -c 1M /dev/urandom > /v/bytes
md5sum < /v/bytes > /v/sum
cp /v/sum /dc/data/shared/$DC_JOB
`

// snapshotReaderJob logs the checksum of what it reads. A task that is started again after a fault has a new mount.
const snapshotReaderJob = `#!/bin/sh
#dc name=readers type=service count=3 cpu=0.1 grace=1s constraints=faults==yes
#dc volumes=/v=/dc/data/shared/disk/.dc/snapshots/first:disk=16M:ro
while sleep 2; do
	dd if=/v/bytes of=copy iflag=direct bs=1M status=none && md5sum < copy >> /dc/data/shared/log
done 2> /dev/null
`

// startDiskSnapshot has tasks read a snapshot of a disk that was overwritten since, while a client tries to drop it.
func startDiskSnapshot(w *world) workload {
	const subject, dir = "disk snapshot", "/data/shared"
	w.prepare(dir)
	run := func(name string) {
		w.await(subject, func() error { return writeFile(w.mount(1)+"/jobs/new", 0, fmt.Sprintf(diskWriterJob, name)) })
		w.await(subject, func() error { _, err := readFile(w.mount(1) + "/jobs/" + name + "/wait"); return err })
	}
	run("first")
	w.prepare(dir+"/disk", "snapshot first")
	run("second")
	w.await(subject, func() error { return writeFile(w.mount(1)+dir+"/log", os.O_CREATE, "") })
	w.await(subject, func() error { return writeFile(w.mount(1)+"/jobs/new", 0, snapshotReaderJob) })
	// A job that only waits keeps its snapshot unless following its source is slow, as it can be under this load.
	w.await(subject, func() error {
		reads, err := countSnapshotReads(w.mount(1) + dir)
		if err == nil && reads == 0 {
			return fmt.Errorf("no task has read the snapshot: %w", errNotYet)
		}
		return err
	})
	w.spawn(subject, time.Second, func(c *client) error {
		if err := control(c.mount(c.node())+dir+"/disk", "drop-snapshot first"); err == nil {
			return errors.New("the snapshot was dropped under its readers")
		} else if !errors.Is(err, unix.EBUSY) {
			return err
		}
		_, err := countSnapshotReads(c.mount(c.node()) + dir)
		return err
	})
	return workload{check: func() {
		before := -1
		w.await(subject, func() error {
			reads, err := countSnapshotReads(w.mount(1) + dir)
			if err == nil && (before < 0 || reads == before) {
				before = reads
				return fmt.Errorf("no task has read the snapshot since the last fault: %w", errNotYet)
			}
			return err
		})
		w.await(subject, func() error { return writeFile(w.mount(1)+"/jobs/readers/ctl", 0, "kill\n") })
		w.await(subject, func() error { _, err := readFile(w.mount(1) + "/jobs/readers/wait"); return err })
	}}
}

// countSnapshotReads requires that each read has given the bytes of the first writer.
func countSnapshotReads(dir string) (reads int, _ error) {
	want, err := readFile(dir + "/first")
	if err != nil {
		return 0, err
	}
	log, err := readFile(dir + "/log")
	for line := range strings.Lines(log) {
		if reads++; line != want {
			return 0, fmt.Errorf("read %d of the snapshot has the checksum %q, and not %q", reads, line, want)
		}
	}
	return reads, err
}
