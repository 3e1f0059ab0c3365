package model

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"missingos/tests/internal/unpolled"
)

// volumeJob has two tasks that want one exclusive volume. Its holder appends its fencing token to a log, and renames a
// link with that token into place. If it finds that link replaced, it says so in the log, which only the present holder
// can do.
const volumeJob = `#!/bin/sh
#dc name=volume type=service count=2 grace=1s constraints=faults==yes volumes=/v=/dc/data/volume:exclusive
cd /v
while sleep 0.2; do
	echo $DC_FENCE >> log
	if [ "$placed" ] && found=$(readlink holder) && [ "$found" != $DC_FENCE ]; then
		echo "$DC_FENCE has found the link of $found" >> log
	fi
	ln -sfn $DC_FENCE $DC_FENCE && mv -T $DC_FENCE holder && placed=yes
done 2> /dev/null
`

func startVolume(w *world) workload {
	const log = "/data/volume/log"
	w.await("volume", func() error { return writeFile(w.mount(1)+"/jobs/new", 0, volumeJob) })
	seen := 0
	w.spawn("volume", 500*time.Millisecond, func(c *client) error {
		text, err := readFile(c.mount(c.node()) + log)
		if errors.Is(err, fs.ErrNotExist) || err == nil && len(text) <= seen {
			return fmt.Errorf("no holder has written since byte %d: %w", seen, errNotYet)
		} else if err != nil {
			return err
		}
		seen = len(text)
		return checkHolders(text)
	})
	check := func(mount string) {
		w.await("volume", func() error {
			text, err := readFile(mount + log)
			if err != nil {
				return err
			}
			return checkHolders(text)
		})
	}
	return workload{
		check: func() {
			w.await("volume", func() error { return writeFile(w.mount(1)+"/jobs/volume/ctl", 0, "kill\n") })
			w.await("volume", func() error { _, err := unpolled.ReadFile(w.mount(1) + "/jobs/volume/wait"); return err })
			check(w.mount(1))
		},
		checkRestored: func(mount string, _ span) {
			check(mount)
			resumeVolume(w, mount, log)
			check(mount)
		},
	}
}

// resumeVolume resumes the job in a restored cluster, where a task must get the volume that an old node has held.
func resumeVolume(w *world, mount, log string) {
	var before string
	w.await("volume", func() (err error) { before, err = readFile(mount + log); return err })
	w.await("volume", func() error {
		return writeFile(fmt.Sprintf("%s/nodes/n%d/ctl", mount, restoredNode), 0, "label faults=yes\n")
	})
	w.await("volume", func() error { return writeFile(mount+"/jobs/volume/ctl", 0, "resume\n") })
	w.await("volume", func() error {
		text, err := readFile(mount + log)
		if err == nil && text == before {
			return fmt.Errorf("no holder has written since the restore: %w", errNotYet)
		}
		return err
	})
}

// checkHolders requires that no holder has changed anything after its successor.
func checkHolders(log string) error {
	present, earlier := "", map[string]bool{}
	for line := range strings.Lines(log) {
		switch token := strings.TrimSpace(line); {
		case strings.Contains(token, " "):
			return errors.New(token)
		case earlier[token]:
			return fmt.Errorf("%s has appended after %s", token, present)
		case token != present:
			earlier[present], present = true, token
		}
	}
	return nil
}
