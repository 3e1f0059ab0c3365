package driver

import "time"

const tickMicros = 10_000 // USER_HZ is 100

// CPUTime is the processor time that the task has used in all. It is 0 until the task has ended.
func (p *Process) CPUTime() time.Duration {
	return time.Duration(p.cpuMicros.Load()) * time.Microsecond
}

// measureEnd runs before the task's cgroup is removed or goes to the next task, and before its shim is reaped.
func (p *Process) measureEnd() {
	if p.Group.V2 != "" {
		p.cpuMicros.Store(max(0, p.Group.cpu()-p.SpentMicros))
		return
	}
	const childrenUser, childrenSystem, start = 16, 17, 22
	if s := stat(p.shim.PID); s[start] == p.shim.Start { // the shim has waited for all of the task's processes
		reaped := (s[childrenUser] + s[childrenSystem]) * tickMicros
		p.cpuMicros.Store(reaped - p.reapedMicros)
		p.reapedMicros = reaped
	}
}
