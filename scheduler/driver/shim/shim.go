package shim

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/internal/mounter"
	"missingos/scheduler/driver/mapreduce"
	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/driver/tools"
	"missingos/srv/dc/chans"
)

const (
	killWait  = 2 * time.Second // for killed processes to go; the daemon waits on
	drainWait = 5 * time.Second // for the last output
	newsPause = 50 * time.Millisecond
)

type shim struct {
	Brief
	dir     *os.Root
	lease   *alarm
	orders  chan Order
	daemons chan *Conn // nil when one has gone
	started chan int   // the first process; with a supervisor also 0 before its first program
	ended   chan Exit
	wrote   chan struct{}
	pumps   sync.WaitGroup
	forker  forker
	hostPID atomic.Int64
	running atomic.Bool
	spoke   atomic.Bool // the task has written something
	telling sync.Mutex  // no news of a task comes after its exit
	scoring sync.Mutex  // held while the shim has the OOM score of its task
	proc    *os.Root    // the host's /proc/self, once all is prepared
	daemon  atomic.Pointer[Conn]
	syslog  atomic.Pointer[os.File] // the sandbox's /dev/log

	command    *instance
	supervisor *supervisor // nil without Brief.Further

	points   []string // where the volumes are mounted
	covers   []cover
	varTemp  *unix.Stat_t  // of the sandbox's own /var/tmp before its first task
	treeLink string        // see linkTree
	renewed  chan struct{} // holds a token when the lease has been extended
	spared   sync.Map      // by the ids of the sessions that get no stop signal, whether each is a debugger

	steps imageSteps

	disks      map[string]*Conn // the links to their mounters, by target
	diskFailed chan struct{}

	// Of run's goroutine.
	pid           int
	deadline      time.Duration
	latest        int // connection that has given an order
	tied          bool
	outlived      bool // the command's hangUp is closed
	limit         timeLimit
	warning       timeLimit // see Slurm.WarnAfter
	grace, giveUp <-chan time.Time
	exit          Exit

	// See countDaemon.
	connections int
	keepFor     time.Duration
	abandoned   <-chan time.Time
}

// Main is the whole life of a shim, and gives its exit status.
func Main() int {
	catchIgnoredSignals()
	stopBeingFlusher()
	switch os.Args[len(os.Args)-1] {
	case enterArgument:
		return enter()
	case initArgument:
		return runInit()
	case ExitWatchArgument:
		return watchExit()
	case debugArgument:
		return enterDebugger()
	case TryNestingArgument:
		return tryNesting()
	case ProbeArgument, VolumesArgument, RangesArgument, DevicesArgument, TrialsArgument, mounter.ProbeArgument,
		ProgramsArgument:
		return 0
	case mounter.Argument:
		return mounter.Main(func(fd int) mounter.Conn { return NewConn(fd) })
	case tools.Argument:
		return tools.Main()
	case proxy.Argument:
		return proxy.Main()
	case mapreduce.Argument:
		return mapreduce.Main()
	}
	s := &shim{orders: make(chan Order), daemons: make(chan *Conn), started: make(chan int), ended: make(chan Exit), wrote: make(chan struct{}, 1)}
	s.renewed = make(chan struct{}, 1)
	s.command = &instance{Brief: &s.Brief, shim: s, forker: &s.forker, bundle: bundlePath, hangUp: make(chan struct{})}
	if err := s.open(); err != nil {
		fmt.Fprintf(os.Stderr, "dc-shim: dcd starts this program for each task; do not run it by hand (%v)\n", err)
		return 2
	}
	if calm(); s.Sandbox {
		deafen()
	}
	if s.Devices != nil && s.Devices.LockMemory {
		allowLocking()
	}
	if len(s.Further) > 0 {
		s.supervisor = newSupervisor(s)
	}
	s.linkDisks()
	go s.accept()
	go s.announce()
	for s.finish(s.run()) && s.next() {
	}
	return 0
}

func (s *shim) open() (err error) {
	if err := unix.CloseRange(listenerFD, ^uint(0), unix.CLOSE_RANGE_CLOEXEC); err != nil { // before Linux 5.11, where there is no sandbox
		unix.CloseOnExec(listenerFD)
	}
	if s.dir, err = os.OpenRoot("."); err != nil {
		return err
	}
	text, err := s.dir.ReadFile(BriefFile)
	if err != nil {
		return err
	}
	s.lease, err = newAlarm()
	return errors.Join(err, json.Unmarshal(text, &s.Brief), unix.SetNonblock(listenerFD, true), unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
}

// run never blocks but in its select: it is what makes the lease true.
func (s *shim) run() Exit {
	s.limit = timeLimit{}
	for {
		select {
		case s.pid = <-s.started:
			s.begin()
		case exit := <-s.ended:
			if !s.outliveFirst(exit) {
				return exit
			}
		case <-s.giveUp:
			return Exit{Code: 128 + int(unix.SIGKILL)}
		case <-s.lease.C:
			s.checkLease()
		case <-s.diskFailed:
			s.kill(Lost, DiskFailed)
		case <-s.limit.C:
			s.exit.TimedOut = s.exit.TimedOut || s.exit.Cause == Itself
			s.stop(Failed, fmt.Sprintf("it ran longer than its limit of %s", s.Time))
		case <-s.warning.C:
			s.warn()
		case <-s.abandoned:
			s.stop(Lost, "its node's daemon did not come back")
		case <-s.grace:
			s.kill(s.exit.Cause, "")
		case o := <-s.orders:
			s.obey(o)
		case c := <-s.daemons:
			s.meet(c)
		}
	}
}

func (s *shim) begin() {
	if s.supervisor == nil || s.pid == 0 {
		s.running.Store(true)
		s.limit.left, s.warning.left = s.Time, s.Slurm.WarnAfter
		s.limit.suspend(false)
		s.warning.suspend(false)
	}
	s.nudge()
	if s.giveUp != nil {
		s.killAll()
	}
}

func (s *shim) meet(c *Conn) {
	s.countDaemon(c != nil)
	switch {
	case c != nil:
		if s.daemon.Store(c); s.running.Load() {
			s.nudge()
		}
	case s.deadline == 0:
		s.kill(Lost, "its node's daemon ended before it began")
	case s.tied:
		s.kill(Lost, "it held a lock when its node's daemon ended")
	}
}

func (s *shim) checkLease() {
	if s.deadline != 0 && Now() >= s.deadline && (s.KeepFor == 0 || !s.running.Load()) {
		s.kill(Lost, "its node's lease ended")
		s.abortDisks()
	}
}

func (s *shim) setLease(deadline time.Duration) {
	if s.deadline = deadline; s.lease.set(deadline) != nil {
		s.kill(Lost, "its lease cannot be kept")
	}
	s.checkLease()
}

func (s *shim) obey(o Order) {
	if s.latest = max(s.latest, o.from); o.from < s.latest {
		o.Deadline = 0 // it must not undo what a later daemon has curtailed
	}
	if s.checkLease(); o.Deadline > s.deadline && s.giveUp == nil {
		first := s.deadline == 0
		if s.setLease(o.Deadline); first && s.giveUp == nil {
			go s.live()
		}
		chans.Wake(s.renewed)
	}
	switch {
	case o.Curtail > 0 && o.Curtail < s.deadline:
		s.setLease(o.Curtail)
	case o.Suspend != nil:
		s.limit.suspend(*o.Suspend)
		s.warning.suspend(*o.Suspend)
		s.supervisor.suspend(*o.Suspend)
	case o.Tied != nil:
		s.tied = *o.Tied
	case o.Signal > 0 && s.pid != 0 && !chans.Closed(s.command.hangUp):
		_ = unix.Kill(s.pid, unix.Signal(o.Signal))
	case o.Kill:
		s.kill(Ordered, "")
	case o.Stop:
		s.stop(Ordered, "")
	case o.Retire:
		s.stop(Lost, "its node's lease ended")
	case o.KeepFor != 0:
		s.keepFor = o.KeepFor
	case o.Fail != "" && o.Program != "":
		s.supervisor.restart(o.Program, o.Fail)
	case o.Fail != "":
		s.stop(Failed, o.Fail)
	}
}

// blame notes why the task is being ended. The first reason holds.
func (s *shim) blame(cause Cause, reason string) {
	if s.exit.Cause == Itself {
		s.exit.Cause, s.exit.Reason = cause, reason
	}
}

func (s *shim) kill(cause Cause, reason string) {
	s.blame(cause, reason)
	if s.killAll(); s.giveUp != nil {
		return
	}
	if s.giveUp = time.After(killWait); s.Tree {
		_ = unix.Close(DeviceFD) // a dying process waits for its files to be flushed, which without a daemon is until the connection ends
	}
}

// killAll kills every process of the task, and lets no more begin.
func (s *shim) killAll() {
	s.forker.closed.Store(true)
	if os.Getpid() == 1 {
		_ = unix.Kill(-1, unix.SIGKILL)
		return
	}
	if s.Cgroup != "" && os.WriteFile(s.Cgroup+"/cgroup.kill", []byte("1"), 0) == nil {
		return
	}
	KillAll(func() []int { return Descendants(os.Getpid()) })
}

// KillAll kills what list gives, until that has no process that is new.
func KillAll(list func() []int) {
	for killed, more := map[int]bool{}, true; more; {
		more = false
		for _, pid := range list() {
			more, killed[pid] = more || !killed[pid], true
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
}

// finish ends what is left of the task and tells the daemon. It gives true if that has been offered the berth.
func (s *shim) finish(exit Exit) (vacant bool) {
	if vacant = s.Reusable && exit.Cause == Itself && s.exit.Cause == Itself && s.pristine(); !vacant {
		s.killAll()
	}
	s.endSyslog()
	drained, counts := make(chan struct{}), !vacant && s.pid != 0 && s.measures()
	go func() {
		s.pumps.Wait()
		if counts {
			s.forker.countKilled()
		}
		close(drained)
	}()
	select { // nobody is left who could write, unless a descriptor was passed to somebody else
	case <-drained:
	case <-time.After(drainWait):
		vacant = false
	}
	if s.exit.Cause != Itself {
		exit.Cause, exit.Reason, exit.TimedOut = s.exit.Cause, s.exit.Reason, s.exit.TimedOut
	}
	exit.Consumed, exit.Programs = s.forker.takeConsumed(), s.supervisor.report()
	if text, err := json.Marshal(exit); err == nil {
		_ = s.dir.WriteFile(ExitFile, text, 0o600) // on a full disk the message has to do
	}
	return s.tell(News{Exit: &exit, Silent: !s.spoke.Load(), Vacant: vacant}) && vacant
}

// tell gives false if no daemon listens. The next is told anew.
func (s *shim) tell(n News) bool {
	s.telling.Lock()
	defer s.telling.Unlock()
	if n.Started, n.PID = s.running.Load(), int(s.hostPID.Load()); n.Exit != nil {
		s.running.Store(false)
	} else {
		n.Programs = s.supervisor.report()
	}
	n.Sessions, n.ImagesWanted = true, int(s.steps.waiting.Load())
	c := s.daemon.Load()
	return c != nil && (n.Started || n.Exit != nil) && c.Send(n) == nil
}

func (s *shim) nudge() { chans.Wake(s.wrote) }

// heard follows each output of the task.
func (s *shim) heard() {
	s.spoke.Store(true)
	s.nudge()
}

// announce tells the daemon that the task has started, and whenever there may be new output.
func (s *shim) announce() {
	for range s.wrote {
		s.tell(News{})
		time.Sleep(newsPause)
	}
}

func (s *shim) accept() {
	raw, err := os.NewFile(listenerFD, "listener").SyscallConn()
	for number := 0; err == nil; number++ {
		err = raw.Read(func(listener uintptr) bool {
			fd, _, err := unix.Accept4(int(listener), unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
			if err == nil {
				go s.hear(NewConn(fd), number)
			}
			return err == nil
		})
	}
}

func (s *shim) hear(c *Conn, number int) {
	defer c.Close()
	for first := true; ; first = false {
		var o Order
		fds, err := c.Receive(&o)
		switch {
		case err != nil && first && s.running.Load():
			return
		case err != nil:
			s.daemons <- nil
			return
		case o.Exec != nil:
			s.exec(c, o.Program, o.Exec, fds)
			return
		case o.Session != nil:
			s.session(c, o.Program, o.Session, fds)
			return
		case o.Image:
			s.offerDaemon(c)
			return
		case first:
			s.daemons <- c
		}
		o.fds, o.from = fds, number
		s.orders <- o
	}
}
