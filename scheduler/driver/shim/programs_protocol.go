package shim

import "time"

// This file is the part of the protocol for tasks of several programs (docs/design/sidecars.md).

// ProgramsArgument is ProbeArgument for a shim that knows Brief.Further, scratch directories and Docker.SecretEnv.
const ProgramsArgument = "can-run-programs"

// ScratchDir, in a task's directory, holds its scratch directories.
const ScratchDir = "scratch"

// ProgramBundle returns the directory of a program with an image, relative to the task's directory. In a task with a
// Runtime, the daemon writes the program's config.json there.
func ProgramBundle(name string) string { return BundleDir + "/programs/" + name }

// A Program is an item of before or of sidecars. Its fields replace those of the same names in the task's Brief.
type Program struct {
	Name    string
	Sidecar bool          `json:",omitempty"`
	Delay   time.Duration `json:",omitempty"` // before a sidecar's first restart

	Command, Env []string
	UID, GID     uint32
	Groups       []uint32
	StopSignal   int      `json:",omitempty"`
	Image        string   `json:",omitempty"`
	ImageDirs    []string `json:",omitempty"`
	Docker       *Docker  `json:",omitempty"`

	Volumes    []Volume `json:",omitempty"` // each with Of
	OwnVolumes bool     `json:",omitempty"` // they differ from the task's

	// For an Image in a task without a Runtime.
	Dir   string   `json:",omitempty"`
	Tmpfs []string `json:",omitempty"`
}

// Title names the program in a message.
func (p *Program) Title() string {
	if p.Sidecar {
		return "sidecar " + p.Name
	}
	return "before " + p.Name
}

// ProgramStates tell how far a task with Brief.Further has come.
type ProgramStates struct {
	Each   []ProgramState
	Ending bool `json:",omitempty"` // the command has ended, or will not be started
}

// A ProgramState is that of one Program.
type ProgramState struct {
	Phase    Phase
	Restarts int    `json:",omitempty"`
	Reason   string `json:",omitempty"` // why it last ended

	// While it runs.
	PID       int    `json:",omitempty"` // on the host
	Namespace string `json:",omitempty"` // the UTS namespace of its processes, as /proc shows it; only in a sandbox
}

// A Phase is where a program is in its life. The numbers are those of work.Program_State.
type Phase int

// The phases.
const (
	ProgramWaiting Phase = iota
	ProgramRunning
	ProgramRestarting
	ProgramSucceeded
	ProgramFailed
	ProgramStopped
)
