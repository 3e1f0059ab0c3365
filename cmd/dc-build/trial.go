package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"

	specs "github.com/opencontainers/runtime-spec/specs-go"

	"missingos/srv/dc/buildjob"
)

// trialFile exists in a trial. It tells the runtime's wrapper to mount the host's programs, so that no image is needed.
const trialFile = "/tmp/trial"

// The second step runs on an overlay.
var trialJob = buildjob.Job{
	Dockerfile: []byte("FROM scratch\nRUN [\"/bin/sh\", \"-c\", \"echo >/made\"]\nRUN [\"/bin/cat\", \"/made\"]\n"),
	CacheBytes: 1 << 30,
}

// try builds trialJob as dcctl would have it built, but stores the image nowhere.
func try() error {
	if os.Getpid() == 1 {
		exportOptions["push"] = "false"
		endless, _ := io.Pipe()
		_, err := runJob(&trialJob, endless)
		return err
	}
	if os.Args[0] != buildjob.Program {
		return errors.New(usage)
	}
	err := errors.Join(os.Mkdir(buildjob.Context, 0o755), os.WriteFile(trialFile, nil, 0o600))
	if err != nil {
		return err
	}
	cmd := exec.Command(buildjob.Program, buildjob.TrialFlag)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if cmd.SysProcAttr, err = buildjob.Namespaces(); err != nil {
		return err
	}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("(%w)", err)
	}
	return nil
}

// trialMounts is empty for any other build.
func trialMounts() (mounts []specs.Mount) {
	if _, err := os.Stat(trialFile); err != nil {
		return nil
	}
	for _, dir := range buildjob.HostPrograms {
		if _, err := os.Stat(dir); err == nil {
			mounts = append(mounts, specs.Mount{Destination: dir, Type: "bind", Source: dir, Options: []string{"rbind"}})
		}
	}
	return mounts
}
