package driver

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
)

// An Extension adds something to every task of this node, or follows what tasks do. All fields are optional. Its
// functions are called while tasks start and run, so they must not block.
type Extension struct {
	// Env returns variables for a task that is about to start. Those of its image and its spec go before them.
	Env func(*Task) map[string]string
	// Resolver returns the resolv.conf of a sandbox that is about to be built, or nil. The first that is not nil
	// replaces the host's.
	Resolver func(*Task) []byte
	// Hosts likewise returns the /etc/hosts of a sandbox with a private network.
	Hosts func(*Task) []byte
	// Spawned is called when a new shim exists and its task has not begun. It may block briefly. An error fails the
	// start. It is not called for a task that is adopted or gets a warm sandbox.
	Spawned func(*Process) error
	// Began is told of each task that is started or taken over from an earlier daemon. See also [Process.Done].
	Began func(*Process)
	// Wrote is told when a task may have new output. What it wrote last is announced by Ended only.
	Wrote func(*Process)
	// Withdrawn is told when a task has left /dc/svc because it is to stop, which is shortly before its signal.
	Withdrawn func(*Process)
	// Ending is called when a task's processes and its shim are gone, before it is Done. It may block for some
	// seconds. It is not called for a task that leaves a warm sandbox.
	Ending func(*Process)
	// Ended is told when nothing of a task runs any more. It may be told of one attempt several times.
	Ended func(*Process)
}

// Extend adds an extension. It must be called before Recover and Start. A nil Driver ignores it.
func (d *Driver) Extend(e Extension) {
	if d != nil {
		d.extensions = append(d.extensions, e)
	}
}

// Running lists the tasks that have not ended, by name. Each has a Task with its Spec. A nil Driver has none.
func (d *Driver) Running() []*Process {
	if d == nil {
		return nil
	}
	all := slices.DeleteFunc(d.processes(), func(p *Process) bool { return p.Task() == nil })
	slices.SortFunc(all, func(a, b *Process) int { return cmp.Compare(a.name, b.name) })
	return all
}

// Withdraw tells the extensions that the task is about to be stopped.
func (p *Process) Withdraw() { p.announce(func(e Extension) func(*Process) { return e.Withdrawn }) }

// SetPeers changes whom a task with live peers reaches and accepts. It does not block.
func (p *Process) SetPeers(peers *work.Peers) {
	if old := p.peers.Swap(peers); old != peers && !proto.Equal(old, peers) {
		chans.Wake(p.newPeers)
	}
}

// NewPeers has a token when Peers have changed.
func (p *Process) NewPeers() <-chan struct{} { return p.newPeers }

// Peers are the last that this daemon has set.
func (p *Process) Peers() *work.Peers { return p.peers.Load() }

// PIDs lists the task's processes, as the daemon sees them.
func (p *Process) PIDs() []int { return p.pids() }

// ShimPID is the process from which all of the task's descend. It is 0 once that has been reaped, when the pid may be
// another's.
func (p *Process) ShimPID() (pid int) {
	if raw, err := p.pidfd.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			if unix.PidfdSendSignal(int(fd), 0, nil, 0) == nil {
				pid = p.shim.PID
			}
		})
	}
	return pid
}

func (d *Driver) resolver(t *Task) []byte {
	return d.firstFile(t, func(e Extension) func(*Task) []byte { return e.Resolver })
}

func (d *Driver) hosts(t *Task) []byte {
	return d.firstFile(t, func(e Extension) func(*Task) []byte { return e.Hosts })
}

func (d *Driver) firstFile(t *Task, pick func(Extension) func(*Task) []byte) []byte {
	for _, e := range d.extensions {
		if file := pick(e); file != nil {
			if text := file(t); text != nil {
				return text
			}
		}
	}
	return nil
}

func (p *Process) announceSpawned() error {
	for _, e := range p.driver.extensions {
		if e.Spawned == nil {
			continue
		}
		if err := e.Spawned(p); err != nil {
			return err
		}
	}
	return nil
}

// announce calls one function of every extension that has it, unless the task's record was lost.
func (p *Process) announce(pick func(Extension) func(*Process)) {
	for _, e := range p.driver.extensions {
		if tell := pick(e); tell != nil && p.Task() != nil {
			tell(p)
		}
	}
}
