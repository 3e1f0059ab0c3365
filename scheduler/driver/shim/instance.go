package shim

import (
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/chans"
)

// An instance is one run of the task's command or of a Program, with the commands that are started in it.
type instance struct {
	*Brief
	shim     *shim
	forker   *forker
	bundle   string // of its image, in the sandbox
	firstPID atomic.Int64
	ended    chan unix.WaitStatus // of the first process, if the task has a supervisor
	hangUp   chan struct{}        // closed when the first process has ended within the grace period

	// Of a Program.
	program   *supervised
	namespace string // see ProgramState
	pumps     sync.WaitGroup
	layers    *os.Root // has the changes to its image
	changes   string   // their directory in that
}

func (s *shim) newInstance(p *supervised) *instance {
	b := s.Brief
	b.Command, b.Env, b.Script, b.StopSignal = p.Command, p.Env, nil, p.StopSignal
	b.UID, b.GID, b.Groups = p.UID, p.GID, p.Groups
	b.Image, b.ImageDirs, b.Docker, b.Volumes = p.Image, p.ImageDirs, p.Docker, p.Volumes
	if p.Image != "" {
		b.Nested, b.NestingProfile = false, ""
	}
	return &instance{
		Brief: &b, shim: s, forker: s.forker.sibling(&b), program: p, hangUp: make(chan struct{}),
		bundle: bundlePath + ProgramBundle(p.Name)[len(BundleDir):],
	}
}

// instanceOf returns the run in which a command is to be started, or nil if there is none at the moment.
func (s *shim) instanceOf(program string) *instance {
	in := s.command
	if program != "" {
		p := s.supervisor.find(program)
		if p == nil {
			return nil
		}
		in = p.current.Load()
	}
	if in == nil || in.pid() == 0 || !s.running.Load() {
		return nil
	}
	return in
}

func (in *instance) pid() int { return int(in.firstPID.Load()) }

// start starts the first process.
func (in *instance) start() error {
	stdio, err := in.stdio()
	defer closeAll(stdio)
	if err != nil {
		return err
	}
	defer in.shim.raiseOOMScore()()
	var pid int
	if in.Runtime != nil {
		pid, in.ended, err = in.startContainer(stdio)
	} else {
		pid, in.ended, err = in.forker.fork(in.Command, stdio)
	}
	if err == nil {
		in.firstPID.Store(int64(pid))
	}
	return err
}

// stop signals the processes of one program of a task, and kills those that are left at the deadline.
func (in *instance) stop(deadline time.Time) Exit {
	in.signalStop(in.members)
	overdue := time.After(time.Until(deadline))
	var ws unix.WaitStatus
	select {
	case ws = <-in.ended:
	case <-overdue:
		_ = unix.Kill(in.pid(), unix.SIGKILL)
		KillAll(in.members)
		return exitOf(<-in.ended)
	}
	close(in.hangUp)
	for len(in.members()) > 0 && time.Now().Before(deadline) {
		time.Sleep(newsPause)
	}
	return exitOf(ws)
}

// clear ends what a run has left, and waits a moment for its last output.
func (in *instance) clear() {
	if !chans.Closed(in.hangUp) {
		close(in.hangUp)
	}
	if in.program != nil {
		defer in.leave()
	}
	KillAll(in.members)
	for end := Now() + killWait; len(in.members()) > 0 && Now() < end; { // the next program may need their ports
		time.Sleep(newsPause / 10)
	}
	in.firstPID.Store(0)
	drained := make(chan struct{})
	go func() {
		in.pumps.Wait()
		close(drained)
	}()
	select {
	case <-drained:
	case <-time.After(killWait): // it has passed a descriptor to another program
	}
}

// members lists the processes of a run. The command and the programs of before never run beside each other, so they
// have all processes but those of sidecars and debuggers.
func (in *instance) members() []int {
	all := Descendants(os.Getpid())
	if in.program != nil && in.program.Sidecar {
		return in.marked(all)
	}
	others := map[int]bool{}
	for _, p := range in.shim.supervisor.programs {
		if sidecar := p.current.Load(); sidecar != nil && p.Sidecar {
			for _, pid := range sidecar.marked(all) {
				others[pid] = true
			}
		}
	}
	return slices.DeleteFunc(all, func(pid int) bool {
		session, _ := unix.Getsid(pid)
		debugger, _ := in.shim.spared.Load(session)
		return others[pid] || debugger == true
	})
}

// marked returns those of the processes that have the run's namespace or its first session, and their descendants.
func (in *instance) marked(all []int) (pids []int) {
	found := map[int]bool{}
	for _, pid := range all {
		if found[pid] {
			continue
		}
		session, _ := unix.Getsid(pid)
		namespace, _ := os.Readlink("/proc/" + strconv.Itoa(pid) + "/ns/uts")
		if in.namespace != "" && namespace == in.namespace || in.pid() != 0 && session == in.pid() {
			for _, member := range append(Descendants(pid), pid) {
				found[member], pids = true, append(pids, member)
			}
		}
	}
	return pids
}
