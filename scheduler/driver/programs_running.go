package driver

import (
	"cmp"
	"fmt"
	"os"
	"reflect"
	"slices"

	"missingos/scheduler/driver/shim"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
)

// This file follows the programs of before and sidecars in a task that runs.

// ProgramStates are the last that the shim has told, in the order of the spec's programs. They are nil before that, and
// for a task without programs. The caller must not change them.
func (p *Process) ProgramStates() *shim.ProgramStates {
	if chans.Closed(p.done) && p.exit.Programs != nil {
		return p.exit.Programs
	}
	return p.programStates.Load()
}

// ProgramsChanged holds a token when ProgramStates have changed, or the command has started after them.
func (p *Process) ProgramsChanged() <-chan struct{} { return p.programsChanged }

// hearOfPrograms takes in what the news have beyond the task's start.
func (p *Process) hearOfPrograms(n *shim.News) {
	if n.Programs == nil {
		return
	}
	changed := !reflect.DeepEqual(p.programStates.Swap(n.Programs), n.Programs)
	if p.pid.Swap(int64(n.PID)) != int64(n.PID) || changed {
		chans.Wake(p.programsChanged)
	}
}

// firstPIDs has the first process of the command and of each program, or 0.
func (p *Process) firstPIDs() []int {
	pids := []int{p.PID()}
	for _, state := range cmp.Or(p.exit.Programs, p.programStates.Load(), &shim.ProgramStates{}).Each {
		pids = append(pids, state.PID)
	}
	return pids
}

// ProgramOf names the program to which a process of the task belongs. It is "" for the command.
func (p *Process) ProgramOf(pid int) string {
	states := p.programStates.Load()
	if states == nil {
		return ""
	}
	const parentField, sessionField = 4, 6
	for shimPID := p.shim.PID; pid > 1 && pid != shimPID; {
		fields := stat(pid)
		namespace, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/uts", pid))
		for i, state := range states.Each {
			marked := int(fields[sessionField]) == state.PID || namespace != "" && namespace == state.Namespace
			if state.Phase == shim.ProgramRunning && (marked || !p.Further[i].Sidecar) { // one of before runs alone
				return p.Further[i].Name
			}
		}
		pid = int(fields[parentField])
	}
	return ""
}

// briefOf returns the task's brief with the user, the variables and the image of a program. "" stands for the command.
func (p *Process) briefOf(name string) *shim.Brief {
	i := p.programIndex(name)
	if i < 0 {
		return &p.Brief
	}
	b, program := p.Brief, &p.Further[i]
	b.UID, b.GID, b.Env, b.Image = program.UID, program.GID, program.Env, program.Image
	return &b
}

func (p *Process) programIndex(name string) int {
	return slices.IndexFunc(p.Further, func(program shim.Program) bool { return program.Name == name })
}

// chooseProgram turns the name that a user has given into the shim's, or says why nothing can be started in it.
func (p *Process) chooseProgram(name string) (string, error) {
	if name == jobspec.CommandName {
		name = ""
	}
	if name == "" && len(p.Further) == 0 {
		return "", nil
	}
	states := cmp.Or(p.programStates.Load(), &shim.ProgramStates{})
	known, running := []string{jobspec.CommandName}, []string{}
	if p.PID() != 0 && !states.Ending {
		running = append(running, jobspec.CommandName)
	}
	for i, program := range p.Further {
		known = append(known, program.Name)
		if i < len(states.Each) && states.Each[i].Phase == shim.ProgramRunning {
			running = append(running, program.Name)
		}
	}
	switch wanted := cmp.Or(name, jobspec.CommandName); {
	case !slices.Contains(known, wanted):
		return "", p.sessionError(dc.Invalid, "it has no program %.80q, only %v", name, known)
	case !slices.Contains(running, wanted):
		return "", p.sessionError(dc.Invalid, "%s is not running; the programs that run are %v", wanted, running)
	}
	return name, nil
}

// failedProgram names the program that has ended the attempt, followed by a colon and a space. It is "" for a task
// without programs.
func (p *Process) failedProgram() string {
	if p.exit.Programs == nil {
		return ""
	}
	for i, state := range p.exit.Programs.Each {
		if state.Phase == shim.ProgramFailed && i < len(p.Further) {
			return p.Further[i].Title() + ": "
		}
	}
	return jobspec.CommandName + ": "
}
