package driver

import (
	"fmt"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
)

// dockerOpenFiles is the default of a task with docker. Some programs allocate memory for each possible descriptor.
const dockerOpenFiles = 1 << 20

// ulimits returns the spec's, within the daemon's hard limits. A runtime is root and could exceed those, but they are
// how an operator keeps users from real-time priorities, for example.
func (p *Process) ulimits() (limits []jobspec.Ulimit) {
	for _, want := range p.Task().Spec.Ulimits {
		got := withinOwnLimit(want)
		if want.Resource == unix.RLIMIT_MEMLOCK && p.locksMemory() && lockableBytes() >= want.Hard {
			got = want
		}
		if got != want {
			p.addNote(fmt.Sprintf("ulimits: it has %v, because that is the hard limit of its node's daemon", got))
		}
		limits = append(limits, got)
	}
	files := jobspec.Ulimit{Name: "nofile", Resource: unix.RLIMIT_NOFILE, Soft: dockerOpenFiles, Hard: dockerOpenFiles}
	if p.Docker != nil && !slices.ContainsFunc(limits, func(u jobspec.Ulimit) bool { return u.Name == files.Name }) {
		limits = append(limits, withinOwnLimit(files))
	}
	return limits
}

func withinOwnLimit(u jobspec.Ulimit) jobspec.Ulimit {
	var own unix.Rlimit
	_ = unix.Getrlimit(u.Resource, &own) // it fails only for an unknown resource
	u.Soft, u.Hard = min(u.Soft, own.Max), min(u.Hard, own.Max)
	return u
}

// runtimeLimits are the ulimits of an image.
func (p *Process) runtimeLimits() (limits []specs.POSIXRlimit) {
	for _, u := range p.ulimits() {
		name := "RLIMIT_" + strings.ToUpper(u.Name)
		limits = append(limits, specs.POSIXRlimit{Type: name, Soft: u.Soft, Hard: u.Hard})
	}
	return limits
}

// limitCommand puts prlimit(1) before the command of a task without an image. Go cannot set limits between fork and
// exec, and they must not hold for the shim.
func (p *Process) limitCommand() {
	if s := p.Task().Spec; len(s.Ulimits) == 0 || s.Image != "" {
		return
	}
	command := []string{"/usr/bin/prlimit"}
	for _, u := range p.ulimits() {
		command = append(command, "--"+u.String())
	}
	p.Command = slices.Concat(command, []string{"--"}, p.Command)
}
