package model

import (
	"fmt"
	"os"
	"strings"
	"time"
)

const (
	mappingTasks = 4 // so that a node has several
	mappingBytes = 16384
)

// mappingJob sets bytes in a few pages that all its tasks share, by stores through a mapping and by pwrite(2). One
// store is made under a lock, whose release may leave it in the kernel. It logs each byte once it is synced. The kernel
// makes the stores, so that a page that cannot be read gives EFAULT and not SIGBUS.
const mappingJob = `#!/usr/bin/python3 -S
#dc name=mappings type=service count=%d cpu=0.1 grace=1s constraints=faults==yes
import fcntl, mmap, os, random, time
one = os.memfd_create("one")
os.write(one, b"1")
while True:
    time.sleep(2 * random.random())
    try:
        with open("/dc/data/mappings/bytes", "r+b", 0) as f, mmap.mmap(f.fileno(), 0) as m:
            for how in "write", "store", "store", "locked store":
                at = random.randrange(len(m))
                if how == "write":
                    os.pwrite(f.fileno(), b"1", at)
                elif how == "locked store":
                    fcntl.lockf(f, fcntl.LOCK_EX, 1, at)
                    with memoryview(m)[at:at + 1] as byte:
                        os.preadv(one, [byte], 0)
                    fcntl.lockf(f, fcntl.LOCK_UN, 1, at)
                else:
                    with memoryview(m)[at:at + 1] as byte:
                        os.preadv(one, [byte], 0)
                time.sleep(0.5 * random.random())
                m.flush()
                with open("/dc/data/mappings/log", "a") as log:
                    log.write(f"{at} {how} {os.environ['DC_INDEX']} {time.time():.3f}\n")
    except OSError:
        pass
`

func startMappings(w *world) workload {
	const subject = "mappings"
	w.prepare("data/mappings")
	for name, text := range map[string]string{"bytes": strings.Repeat("0", mappingBytes), "log": ""} {
		w.await(subject, func() error { return writeFile(w.mount(1)+"/data/mappings/"+name, os.O_CREATE|os.O_SYNC, text) })
	}
	w.await(subject, func() error { return writeFile(w.mount(1)+"/jobs/new", 0, fmt.Sprintf(mappingJob, mappingTasks)) })
	seen := 0
	w.spawn(subject, 500*time.Millisecond, func(c *client) error {
		stores, err := checkMappings(c.mount(c.node()))
		if err == nil && stores <= seen {
			return fmt.Errorf("no task has stored since store %d: %w", seen, errNotYet)
		}
		seen = max(seen, stores)
		return err
	})
	check := func(mount string) {
		w.await(subject, func() error { _, err := checkMappings(mount); return err })
	}
	return workload{
		check: func() {
			w.await(subject, func() error { return writeFile(w.mount(1)+"/jobs/mappings/ctl", 0, "kill\n") })
			w.await(subject, func() error { _, err := readFile(w.mount(1) + "/jobs/mappings/wait"); return err })
			check(w.mount(1))
		},
		checkRestored: func(mount string, _ span) { check(mount) },
	}
}

// checkMappings requires that each logged byte is set, and counts those that were stored through a mapping.
func checkMappings(mount string) (stores int, _ error) {
	log, err := readFile(mount + "/data/mappings/log")
	if err != nil {
		return 0, err
	}
	content, err := readFile(mount + "/data/mappings/bytes")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(log) {
		var at int
		if _, err := fmt.Sscan(line, &at); err != nil || at >= len(content) || content[at] != '1' {
			return 0, fmt.Errorf("a synced byte is lost (offset, call, task, time): %q", line)
		}
	}
	return strings.Count(log, "store"), nil
}
