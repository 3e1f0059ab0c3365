package driver

import (
	"strings"

	"missingos/scheduler/jobspec"
)

// nests tells whether tasks of this node may make user namespaces.
func (d *Driver) nests() bool { return d.cfg.NestedContainers && d.sandbox }

// allowNesting follows contain, which settles the task's ids (docs/design/containment.md#nested-containers).
func (p *Process) allowNesting() {
	if !p.Sandbox || p.Task().Spec.Image != "" {
		return
	}
	p.Nested = p.driver.nests() && !p.IsHostRoot()
	if warning := p.nestingWarning(); warning != "" {
		p.addNote(warning)
	}
}

// nestingWarning is empty unless the task is about to be refused a user namespace.
func (p *Process) nestingWarning() string {
	s := p.Task().Spec
	if p.Nested || !p.Sandbox || s.Image != "" {
		return ""
	}
	return jobspec.NestingWarning(s.Script + "\n" + strings.Join(s.Command, " "))
}
