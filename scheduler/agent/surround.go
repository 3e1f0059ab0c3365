package agent

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"

	"missingos/scheduler/driver"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// privateAddress is where a task with a private network listens.
const privateAddress = "127.0.0.1"

// A numbered is a port.
type numbered struct {
	number uint32
}

// surround gives a task its variables, and ports, which it holds from then on.
func (t *task) surround(as *work.Assignment) (*driver.Task, error) {
	spec, err := t.agent.parse(as.Spec, as.Sbatch)
	if err != nil {
		return nil, err
	}
	a, id := t.agent, t.attempt
	job := &driver.Task{Attempt: id, Job: as.Name, Fence: t.fence, Owner: as.Owner, Text: as.Spec, Spec: spec, Env: map[string]string{}}
	job.Sbatch, job.ByRoot, job.Pinned = as.Sbatch, as.ByRoot, as.Image
	job.PinnedPrograms = as.ProgramImages
	job.Format013 = a.cfg.Formats.Check(dc.Format013) == nil
	for name, value := range map[string]any{
		"JOB": as.Name, "TASK": id.Task, "INDEX": spec.Index(id.Task), "COUNT": as.Count, "NODE": a.node.Load().Name, "ADDRESS": a.node.Load().Host,
		"ATTEMPT": id.Number, "FENCE": t.fence, "FENCE_LOCK": work.LockName(id.Job, id.Task),
	} {
		job.Env["DC_"+name] = fmt.Sprint(value)
	}
	if slow := t.orders().al.GetBackupOf(); slow != 0 {
		job.Env["DC_INDEX"] = fmt.Sprint(slow)
	}
	job.LowPorts, job.Peers, job.IDs = as.LowPorts, as.Peers, as.Ids
	job.Home = as.Home
	job.NodeHost = a.node.Load().Host
	if spec.HasOwnAddress() {
		job.Env["DC_ADDRESS"] = "0.0.0.0"
	} else if spec.Private {
		job.Env["DC_ADDRESS"] = privateAddress
	}
	listed := spec.ServicePorts()
	for at, p := range slices.Concat(listed, spec.PublishedPorts()) {
		port := uint32(p.Number)
		if port == 0 || spec.Private && at < len(listed) {
			if port = a.freePort(); port == 0 {
				a.hold(job, false)
				return nil, errors.New("no port is free")
			}
		}
		if job.Ports = append(job.Ports, port); at < len(spec.Ports) {
			job.Env["PORT_"+strings.ToUpper(p.Name)] = fmt.Sprint(job.ListenPort(at))
		}
	}
	return job, nil
}

// parse remembers the last spec: the tasks of an array come one after the other.
func (a *Agent) parse(text []byte, sbatch bool) (*jobspec.Spec, error) {
	if last := a.parsed.Load(); last != nil && bytes.Equal(last.Text, text) && last.Sbatch == sbatch {
		return last.Spec, nil
	}
	spec, err := jobspec.ParseKept(text, sbatch)
	if err == nil {
		a.parsed.Store(&driver.Task{Text: text, Sbatch: sbatch, Spec: spec})
	}
	return spec, err
}

// freePort claims a port that neither a task has nor another program listens on; 0 if there is none.
func (a *Agent) freePort() uint32 {
	const doctorPorts = 8 // the highest, on which the nodes of this machine listen for dcctl doctor
	const ports = 1<<16 - dc.FirstDynamicPort - doctorPorts
	first := rand.Uint32N(ports)
	for i := range uint32(ports) {
		port := dc.FirstDynamicPort + (first+i)%ports
		if !a.claim(numbered{number: port}) {
			continue
		}
		if l, err := net.Listen("tcp", fmt.Sprintf(":%d", port)); err == nil {
			l.Close()
			return port
		}
		a.hold(&driver.Task{Ports: []uint32{port}}, false)
	}
	return 0
}

func (a *Agent) claim(n numbered) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	was := a.held[n]
	a.held[n] = true
	return !was
}

func (a *Agent) hold(t *driver.Task, held bool) {
	a.gpus.mu.Lock()
	a.gpus.holdLocked(t, held)
	a.gpus.mu.Unlock()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, n := range t.Ports {
		a.held[numbered{n}] = held
	}
}
