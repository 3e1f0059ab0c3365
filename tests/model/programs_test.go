package model

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"missingos/tests/internal/unpolled"
)

// programsJob has its programs write their names to a file in scratch. Its sidecar fails once in each attempt, and then
// keeps copying that file to a log. So each line shows that the sidecar was started again, and what its attempt has
// run. MARK tells its shells from those of other clusters.
const programsJob = `name: programs
type: service
count: 2
grace: 1s
constraints: [faults == yes]
restart: {delay: 200ms}
scratch: [/s]
before:
  - {name: first, command: 'sleep 0.3; echo first >> /s/order'}
  - {name: second, command: 'echo second >> /s/order'}
sidecars:
  - name: copier
    command: |
      : MARK
      test -d /s/failed || { mkdir /s/failed; exit 1; }
      while sleep 0.5; do
        grep -q command /s/order && order=$(xargs < /s/order) && echo "$order" >> /dc/data/programs/log
      done 2> /dev/null
command: ': MARK; echo command >> /s/order || exit; while sleep 10; do :; done'
`

func startPrograms(w *world) workload {
	const log = "/data/programs/log"
	mark := "programs-of-" + w.dir
	w.prepare("data/programs")
	w.await("programs", func() error {
		return writeFile(w.mount(1)+"/jobs/new", 0, strings.ReplaceAll(programsJob, "MARK", mark))
	})
	seen := 0
	w.spawn("programs", 500*time.Millisecond, func(c *client) error {
		text, err := readFile(c.mount(c.node()) + log)
		if errors.Is(err, fs.ErrNotExist) || err == nil && len(text) <= seen {
			return fmt.Errorf("no sidecar has written since byte %d: %w", seen, errNotYet)
		} else if err != nil {
			return err
		}
		seen = len(text)
		return checkOrder(text)
	})
	return workload{check: func() {
		for task := range 2 {
			w.await("programs", func() error { return checkProgramStatus(w.mount(1), task) })
		}
		if len(processesWith(mark)) == 0 {
			w.fail("programs", errors.New("the job runs, and none of its processes is found"))
		}
		w.await("programs", func() error { return writeFile(w.mount(1)+"/jobs/programs/ctl", 0, "stop\n") })
		w.await("programs", func() error {
			_, err := unpolled.ReadFile(w.mount(1) + "/jobs/programs/wait")
			return err
		})
		w.await("programs", func() error {
			if left := processesWith(mark); len(left) > 0 {
				return fmt.Errorf("the job has ended, and %v are left: %w", left, errNotYet)
			}
			return nil
		})
	}}
}

// checkOrder requires that each attempt has begun with an empty scratch, and has run each program once and in turn.
func checkOrder(log string) error {
	for line := range strings.Lines(log) {
		if line != "first second command\n" {
			return fmt.Errorf("an attempt has run %q", line)
		}
	}
	return nil
}

func checkProgramStatus(mount string, task int) error {
	status, err := readFile(fmt.Sprintf("%s/jobs/programs/tasks/%d/status", mount, task))
	for _, want := range []string{"ready true", "program second before succeeded", "program copier sidecar running"} {
		if err == nil && !strings.Contains(status, "\n"+want) {
			return fmt.Errorf("the status of task %d lacks %q:\n%s%w", task, want, status, errNotYet)
		}
	}
	return err
}

// processesWith lists the processes of this machine that have a text in their command line.
func processesWith(text string) (dirs []string) {
	all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, name := range all {
		if command, _ := os.ReadFile(name); strings.Contains(string(command), text) {
			dirs = append(dirs, filepath.Dir(name))
		}
	}
	return dirs
}
