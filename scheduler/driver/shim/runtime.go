package shim

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

func (s *shim) runtime(args ...string) []string {
	return slices.Concat(s.Runtime, []string{"--root", bundlePath + "/state", "--log", bundlePath + "/log"}, args)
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
		_, said, _ := strings.Cut(string(log), "level=error msg=")
		if said, _, _ = strings.Cut(said, "\n"); s.lacksCommand() {
			return 0, fmt.Errorf("%s: command not found: %w in the image", s.Command[0], fs.ErrNotExist)
		}
		return 0, fmt.Errorf("%s: %s %s", s.Runtime[0], exitOf(ws).Reason, said)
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
		fd, err := unix.Openat2(image, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
		if err == nil {
			_ = unix.Close(fd)
		}
		return err != unix.ENOENT || !strings.HasPrefix(path, "/")
	})
}

// describeExec writes the task's process with another command to a file. Runtimes differ in what an exec inherits by itself.
func describeExec(file string, command, env []string, terminal *unix.Winsize) error {
	var config struct{ Process map[string]json.RawMessage }
	text, err := os.ReadFile(bundlePath + "/config.json")
	if err = errors.Join(err, json.Unmarshal(text, &config)); err != nil {
		return err
	}
	config.Process["args"], _ = json.Marshal(command)
	config.Process["env"], _ = json.Marshal(env)
	if terminal != nil {
		config.Process["terminal"] = []byte("true")
		config.Process["consoleSize"] = fmt.Appendf(nil, `{"height":%d,"width":%d}`, terminal.Row, terminal.Col)
	}
	text, _ = json.Marshal(config.Process)
	return os.WriteFile(file, text, 0o600)
}
