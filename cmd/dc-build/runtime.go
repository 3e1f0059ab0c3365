package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/buildjob"
)

// runtimeWrapper is a link to this program, which BuildKit calls in place of runc.
const runtimeWrapper = memoryDir + "/runtime"

const hostsFile = "/etc/hosts"

// execRuntime fits a call of runc to the task's sandbox. It returns only after a failure.
func execRuntime(args []string) error {
	if at := slices.Index(args, "--bundle"); at >= 0 && at+1 < len(args) {
		if err := adaptBundle(args[at+1]); err != nil {
			return err
		}
		args = slices.Insert(args, at, "--no-new-keyring") // the sandbox refuses keyctl
	}
	command := []string{buildjob.Runc, "--rootless=true"}
	if _, err := os.Stat(command[0]); err != nil {
		command = []string{buildjob.Crun, "--cgroup-manager=disabled"}
		// Release 1.8 cannot keep a container that has ended. Its deletion then must not fail.
		args = slices.DeleteFunc(args, func(arg string) bool { return arg == "--keep" })
		if at := slices.Index(args, "delete"); at >= 0 {
			args = slices.Insert(args, at+1, "--force")
		}
	}
	command = slices.Concat(command, []string{"--root", memoryDir + "/containers"}, args)
	return fmt.Errorf("run %s: %w", command[0], unix.Exec(command[0], command, os.Environ()))
}

func adaptBundle(dir string) error {
	file := filepath.Join(dir, "config.json")
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var spec specs.Spec
	if err := json.Unmarshal(text, &spec); err != nil {
		return err
	}
	spec.Version = "1.0.2" // crun 1.8 refuses any later one
	user := spec.Process.User
	if id := slices.Max(append([]uint32{user.UID, user.GID}, user.AdditionalGids...)); id >= idCount() {
		return fmt.Errorf("cannot run the step with the id %d: %w", id, unix.EINVAL)
	}
	for i := range spec.Mounts {
		if m := &spec.Mounts[i]; filepath.Dir(m.Source) == executorDir { // /etc/hosts or /etc/resolv.conf
			if err := makeWritable(m, dir); err != nil {
				return err
			}
		}
	}
	// BuildKit leaves it out in rootless mode, but programs read the processors and their limits there.
	spec.Mounts = slices.Insert(spec.Mounts, 0,
		specs.Mount{Destination: "/sys", Type: "bind", Source: "/sys", Options: []string{"rbind"}})
	spec.Mounts = append(spec.Mounts, trialMounts()...)
	text, _ = json.Marshal(spec) // it was JSON
	return os.WriteFile(file, text, 0o600)
}

// makeWritable gives a step a copy of a mounted file. Dockerfiles for release 0.15 may change it, and use the names
// that the node has in its own.
func makeWritable(m *specs.Mount, bundle string) error {
	text, err := os.ReadFile(m.Source)
	if err != nil {
		return err
	}
	if m.Destination == hostsFile {
		node, _ := os.ReadFile(hostsFile) // it may have none
		text = append(text, node...)
	}
	m.Source = filepath.Join(bundle, filepath.Base(m.Destination))
	m.Options = slices.DeleteFunc(m.Options, func(option string) bool { return option == "ro" })
	return os.WriteFile(m.Source, text, 0o644)
}
