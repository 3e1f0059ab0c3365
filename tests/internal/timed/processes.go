package main

import (
	"fmt"
	"os"
	"time"

	"github.com/prometheus/procfs"
)

// clockTick is the unit of the times in /proc, on every architecture that Go supports.
const clockTick = 10 * time.Millisecond

// A process is one sample of a descendant.
type process struct {
	pid, parent int
	cpu         time.Duration // with that of the children for which it has waited
	owner       name
}

// readProcesses returns our descendants, each after its parent.
func readProcesses() []process {
	children := map[int][]process{}
	all, _ := procfs.AllProcs() // without /proc only the parts have a processor time
	for _, p := range all {
		if st, err := p.Stat(); err == nil {
			ticks := int(st.UTime+st.STime) + st.CUTime + st.CSTime
			found := process{pid: st.PID, parent: st.PPID, cpu: time.Duration(ticks) * clockTick}
			children[st.PPID] = append(children[st.PPID], found)
		}
	}
	list := children[os.Getpid()]
	for i := 0; i < len(list); i++ {
		list = append(list, children[list[i].pid]...)
	}
	return list
}

// describe returns the arguments and the environment of a process, in which each word ends with a zero byte.
func describe(pid int) string {
	arguments, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // it may have exited
	environment, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	return string(arguments) + string(environment)
}

// A sampler turns samples of the processes into the processor time of packages and tests.
type sampler struct {
	last map[int]process
}

// advance returns what each owner has used since the last sample. A process without an owner has that of its parent.
func (s *sampler) advance(processes []process, ownerOf func(pid int) name) map[name]time.Duration {
	used, now := map[name]time.Duration{}, map[int]process{}
	for _, p := range processes {
		before := s.last[p.pid]
		if p.owner = before.owner; p.owner == (name{}) {
			p.owner = now[p.parent].owner
		}
		if p.owner.Test == "" {
			if found := ownerOf(p.pid); found != (name{}) {
				p.owner = found
			}
		}
		now[p.pid] = p
		used[p.owner] += p.cpu - before.cpu
	}
	// All the time of a process that has exited has moved to its nearest living ancestor, and must not count twice.
	for pid, p := range s.last {
		if now[pid].pid != 0 {
			continue
		}
		ancestor := p.parent
		for ancestor != 0 && now[ancestor].pid == 0 {
			ancestor = s.last[ancestor].parent
		}
		used[now[ancestor].owner] -= p.cpu
	}
	s.last = now
	return used
}
