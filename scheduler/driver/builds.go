package driver

import (
	"cmp"
	"errors"
	"maps"
	"os/exec"
	"slices"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/buildjob"
)

// WhyNoBuilds tells what a node with nested containers lacks for building images, as "fault; advice". It is empty if
// the node lacks nothing, or has no nested containers.
func (d *Driver) WhyNoBuilds() string {
	if !d.nests() {
		return ""
	}
	return cmp.Or(d.lackForBuilds(), d.failure(builds, "install another version of runc and the module overlay, "+
		"and read dmesg"))
}

// lackForBuilds is WhyNoBuilds without the trial of a build.
func (d *Driver) lackForBuilds() string {
	_, err := d.findBuilder()
	switch {
	case err != nil:
		return err.Error()
	case d.WhyNoDisks() != "":
		return "the node cannot have disks; repair that first"
	case d.lastFault(nesting) != "":
		return "nested containers do not work; repair those first"
	}
	return ""
}

// findBuilder returns the programs of a build, by their paths in its task.
func (d *Driver) findBuilder() (map[string]string, error) {
	builder, err := d.findProgram("dc-build")
	if err != nil {
		return nil, err
	}
	if runc, err := exec.LookPath("runc"); err == nil {
		return map[string]string{buildjob.Program: builder, buildjob.Runc: runc}, nil
	}
	if d.runtime == nil {
		return nil, errors.New("this node has no runc; install that package")
	}
	return map[string]string{buildjob.Program: builder, buildjob.Crun: d.runtime[0]}, nil
}

// provideBuilder follows providePuller, and adds those programs to the task of a build.
func (p *Process) provideBuilder() error {
	command, building := p.Task().Spec.Command, []string{jobspec.PullProgram, "image", "build"}
	if p.Programs == nil || !slices.Equal(command[:min(len(command), len(building))], building) {
		return nil
	}
	programs, err := p.driver.findBuilder()
	maps.Copy(p.Programs, programs)
	return err
}
