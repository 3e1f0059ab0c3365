package driver

import "missingos/scheduler/driver/tools"

// addTools gives a container with docker: true the programs for `dcctl compose run` and `cp`.
func (p *Process) addTools() {
	docker := p.Task().Spec.Docker
	p.OwnProgram = p.OwnProgram || docker.Enabled
	if docker.Attach {
		p.Command = tools.HoldCommand(p.Command)
	}
}
