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

func (in *instance) runtime(args ...string) []string {
	options := []string{"--root", in.bundle + "/state", "--log", in.bundle + "/log", "--log-format", "json"}
	return slices.Concat(in.Runtime, options, args)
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
func (in *instance) startContainer(stdio []int) (pid int, ended chan unix.WaitStatus, err error) {
	pidFile, reaper := in.bundle+"/pid", &in.shim.forker
	defer reaper.keepOrphans()()
	command := in.runtime("run", "--detach", "--no-new-keyring", "--pid-file", pidFile, "--bundle", in.bundle, "task")
	runtime, left, err := in.forker.fork(command, stdio)
	if err != nil {
		return 0, nil, err
	}
	var ws unix.WaitStatus
	if reaper.forked != nil {
		ws = <-left
	} else {
		for err = unix.EINTR; err == unix.EINTR; {
			_, err = unix.Wait4(runtime, &ws, 0, nil)
		}
	}
	if err != nil || ws != 0 {
		log, _ := os.ReadFile(in.bundle + "/log")
		if in.lacksCommand() {
			return 0, nil, fmt.Errorf("%s: command not found: %w in the image", in.Command[0], fs.ErrNotExist)
		}
		return 0, nil, fmt.Errorf("%s: %s %s", in.Runtime[0], exitOf(ws).Reason, firstError(log))
	}
	digits, err := os.ReadFile(pidFile)
	if err == nil {
		pid, err = strconv.Atoi(string(digits))
	}
	if err != nil {
		return 0, nil, err
	}
	ended = make(chan unix.WaitStatus, 1)
	reaper.adopt(pid, ended)
	return pid, ended, nil
}

func (in *instance) imageRoot() string { return in.bundle + "/rootfs" }

// lacksCommand tells whether the task's command is neither in its image nor in what is mounted there. Runtimes do not say so in one way.
func (in *instance) lacksCommand() bool {
	image, err := unix.Open(in.imageRoot(), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(image)
	return !slices.ContainsFunc(candidates(in.Command[0], in.Env), func(path string) bool {
		if strings.HasPrefix(path, TreePath+"/") || strings.HasPrefix(path, WorkPath+"/") {
			return unix.Access(path, unix.F_OK) != unix.ENOENT
		}
		if slices.ContainsFunc(in.Volumes, func(v Volume) bool { return within(path, v.Target) }) && in.Docker != nil {
			return true // the runtime's own words have to do
		}
		fd, err := unix.Openat2(image, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
		if err == nil {
			_ = unix.Close(fd)
		}
		return err != unix.ENOENT || !strings.HasPrefix(path, "/")
	})
}
