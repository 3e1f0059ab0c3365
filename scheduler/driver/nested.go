package driver

import (
	"context"
	"strings"

	"missingos/scheduler/jobspec"
)

// nests tells whether tasks of this node may make user namespaces.
func (d *Driver) nests() bool { return d.cfg.NestedContainers && d.sandbox }

// allowNesting follows contain, which settles the task's ids (docs/design/containment.md#nested-containers).
func (p *Process) allowNesting(ctx context.Context) {
	if !p.Sandbox || p.Task().Spec.Image != "" {
		return
	}
	if p.Nested = p.driver.nests() && !p.IsHostRoot(); p.Nested && hasAppArmor() {
		p.driver.awaitFirstTrials(ctx) // they find out whether it needs the profile
		p.NestingProfile = p.driver.nestingProfile()
	}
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

// The settings by which hosts limit user namespaces.
const (
	maxNamespacesSysctl = sysctlDir + "user/max_user_namespaces"
	debianSysctl        = sysctlDir + "kernel/unprivileged_userns_clone"
	ubuntuSysctl        = sysctlDir + "kernel/apparmor_restrict_unprivileged_userns"
)

var nestingSysctls = []string{maxNamespacesSysctl, debianSysctl, ubuntuSysctl}

// whyNoNesting is empty unless the trial has failed.
func (d *Driver) whyNoNesting() string { return d.failure(nesting, nestingAdvice(readSysctl)) }

func nestingAdvice(sysctl func(file string) string) string {
	switch {
	case sysctl(maxNamespacesSysctl) == "0":
		return "raise the sysctl user.max_user_namespaces"
	case sysctl(debianSysctl) == "0":
		return "set the sysctl kernel.unprivileged_userns_clone to 1"
	case sysctl(ubuntuSysctl) == "1":
		return "install the package apparmor, version 4 or later, or set the sysctl " +
			"kernel.apparmor_restrict_unprivileged_userns to 0"
	}
	return "allow user namespaces, and mounts in them, in the host's AppArmor or SELinux policy, and read dmesg"
}
