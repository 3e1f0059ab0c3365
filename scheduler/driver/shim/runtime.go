package shim

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

func (s *shim) runtime(args ...string) []string {
	options := []string{"--root", bundlePath + "/state", "--log", bundlePath + "/log", "--log-format", "json"}
	return slices.Concat(s.Runtime, options, args)
}

// firstError finds the cause of a failure in a runtime's log.
func firstError(log []byte) string {
	for line := range bytes.Lines(log) {
		var entry struct{ Level, Msg string }
		if json.Unmarshal(line, &entry) == nil && entry.Level == "error" {
			return strings.Join(strings.Fields(entry.Msg), " ")
		}
	}
	return ""
}

// startContainer lets the runtime start the image's process and leave: that becomes the shim's child.
func (s *shim) startContainer(stdio []int) (int, error) {
	const pidFile = bundlePath + "/pid"
	runtime, _, err := s.forker.fork(s.runtime("run", "--detach", "--no-new-keyring", "--pid-file", pidFile, "--bundle", bundlePath, "task"), stdio)
	if err != nil {
		return 0, err
	}
	var ws unix.WaitStatus
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Wait4(runtime, &ws, 0, nil)
	}
	if err != nil || ws != 0 {
		log, _ := os.ReadFile(bundlePath + "/log")
		if s.lacksCommand() {
			return 0, fmt.Errorf("%s: command not found: %w in the image", s.Command[0], fs.ErrNotExist)
		}
		return 0, fmt.Errorf("%s: %s %s", s.Runtime[0], exitOf(ws).Reason, firstError(log))
	}
	digits, err := os.ReadFile(pidFile)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(digits))
}

// lacksCommand tells whether the task's command is neither in its image nor in what is mounted there. Runtimes do not say so in one way.
func (s *shim) lacksCommand() bool {
	image, err := unix.Open(imageRoot, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(image)
	return !slices.ContainsFunc(candidates(s.Command[0], s.Env), func(path string) bool {
		if strings.HasPrefix(path, TreePath+"/") || strings.HasPrefix(path, WorkPath+"/") {
			return unix.Access(path, unix.F_OK) != unix.ENOENT
		}
		if slices.ContainsFunc(s.Volumes, func(v Volume) bool { return within(path, v.Target) }) && s.Docker != nil {
			return true // the runtime's own words have to do
		}
		fd, err := unix.Openat2(image, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
		if err == nil {
			_ = unix.Close(fd)
		}
		return err != unix.ENOENT || !strings.HasPrefix(path, "/")
	})
}
