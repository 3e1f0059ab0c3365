package mapreduce

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"
)

// checkMemory fails if the kernel has killed a process of the task. A command may then succeed with incomplete output.
// The daemon fails such a task too, but only after it has ended, when its result would already be in place.
func (t *task) checkMemory() error {
	text, err := os.ReadFile(t.OOMFile)
	if errors.Is(err, fs.ErrNotExist) { // there is no memory limit
		return nil
	}
	for line := range strings.Lines(string(text)) {
		if count, ok := strings.CutPrefix(line, "oom_kill "); ok && strings.TrimSpace(count) != "0" {
			return exitError{
				errors.New("a process was killed at the memory limit, so the output is discarded; raise memory"),
				128 + int(syscall.SIGKILL),
			}
		}
	}
	return err
}
