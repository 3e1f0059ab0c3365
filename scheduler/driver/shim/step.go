package shim

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/imagestep"
)

// This file runs commands in images for the processes of a task of sbatch (docs/design/slurm.md#steps-in-images).

const (
	// maxImageSteps bounds the connections to imagestep.Socket. Each may hold a thread.
	maxImageSteps = 512
	// daemonWait is how long a step waits for a daemon that unpacks its image.
	daemonWait = time.Minute
)

// imageSteps is what a shim has for them.
type imageSteps struct {
	daemons  chan *Conn // connections with Order.Image
	open     atomic.Int32
	waiting  atomic.Int32 // for such a connection
	stopping atomic.Bool  // all processes have got the stop signal
}

// hasImageSteps holds for a task of sbatch in a sandbox.
func (b *Brief) hasImageSteps() bool { return b.Sandbox && b.Runtime == nil && b.Slurm.Dcctl != "" }

// imageSteps makes the socket while the root can still be changed, and keeps the task's disk in reach.
func (b *builder) imageSteps(s *shim) {
	if !s.hasImageSteps() {
		return
	}
	if layers := s.scratch(BundleDir); s.DiskBytes > 0 { // such a task is contained, and so is not the host's root
		b.do("chmod", layers, func() error { return unix.Chmod(layers, 0o700) })
		b.bind(layers, root+bundlePath)
	}
	b.do("listen on", imagestep.Socket, func() error {
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		s.steps.daemons = make(chan *Conn)
		err = errors.Join(unix.Bind(fd, &unix.SockaddrUnix{Name: root + imagestep.Socket}), unix.Listen(fd, 128))
		if err == nil {
			go s.acceptSteps(os.NewFile(uintptr(fd), imagestep.Socket))
		}
		return err
	})
}

func (s *shim) acceptSteps(listener *os.File) {
	raw, err := listener.SyscallConn()
	for err == nil {
		err = raw.Read(func(listener uintptr) bool {
			fd, _, err := unix.Accept4(int(listener), unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
			if err == nil {
				go s.serveStep(os.NewFile(uintptr(fd), "step"))
			} else if err != unix.EAGAIN { // no new event comes for the connections that wait already
				time.Sleep(newsPause)
			}
			return err != unix.EAGAIN
		})
	}
}

// A stepOrder is the second message of a client.
type stepOrder struct {
	imagestep.Run
	fds []int
}

func (s *shim) serveStep(client *os.File) {
	defer client.Close()
	defer s.steps.open.Add(-1)
	if s.steps.open.Add(1) > maxImageSteps {
		refusal := fmt.Sprintf("the job has reached the limit of %d steps in images on this node", maxImageSteps)
		_ = imagestep.Send(client, imagestep.Image{Error: refusal})
		return
	}
	var request imagestep.Request
	fds, err := imagestep.Receive(client, &request)
	if closeAll(fds); err != nil {
		return
	}
	if len(request.Image) > unix.PathMax {
		_ = imagestep.Send(client, imagestep.Image{Error: "the image's name is longer than a path may be"})
		return
	}
	var order stepOrder
	var gone error
	answered := make(chan struct{}) // a client says nothing before it has its Image, so until then it has gone
	go func() {
		defer close(answered)
		order.fds, gone = imagestep.Receive(client, &order.Run)
	}()
	img, layers := s.fetchImage(request, answered)
	defer closeAll(layers)
	if s.Devices != nil {
		img.DeviceEnv, img.LibraryDir = s.Devices.Env, s.Devices.libraryDir()
	}
	if err := imagestep.Send(client, img); err != nil || img.Error != "" {
		client.Close()
	}
	if <-answered; gone != nil || img.Error != "" {
		closeAll(order.fds)
		return
	}
	var exit imagestep.Exit
	if exit.Code, err = s.runStep(client, &order, layers); err != nil {
		exit.Error = err.Error()
	}
	_ = imagestep.Send(client, exit) // the client may have gone
}

// fetchImage asks the daemon, and after a restart the next one. It returns mounts that are attached nowhere: the
// image, and a directory for the changes unless the task has a disk.
func (s *shim) fetchImage(request imagestep.Request, cancelled <-chan struct{}) (img imagestep.Image, layers []int) {
	for {
		daemon, err := s.awaitDaemon(cancelled)
		if err != nil {
			return imagestep.Image{Error: err.Error()}, nil
		}
		done := make(chan struct{})
		go func() {
			defer daemon.Close() // which makes the daemon stop unpacking
			select {
			case <-cancelled:
			case <-done:
			}
		}()
		if err = imagestep.Send(daemon, request); err == nil {
			layers, err = imagestep.Receive(daemon, &img)
		}
		if close(done); err == nil {
			return img, layers
		}
	}
}

func (s *shim) awaitDaemon(cancelled <-chan struct{}) (*Conn, error) {
	s.steps.waiting.Add(1)
	defer s.steps.waiting.Add(-1)
	for timeout := time.After(daemonWait); ; {
		s.nudge()
		select {
		case daemon := <-s.steps.daemons:
			return daemon, nil
		case <-cancelled:
			return nil, errors.New("the step was cancelled")
		case <-timeout:
			return nil, errors.New("the node's daemon does not answer; steps in images need release 0.15")
		case <-time.After(2 * newsPause):
		}
	}
}

// offerDaemon passes a connection on to a step that waits for one. The caller closes its own descriptor.
func (s *shim) offerDaemon(c *Conn) {
	raw, err := c.SyscallConn()
	if err != nil || s.steps.waiting.Load() == 0 {
		return
	}
	var copied int
	if raw.Control(func(fd uintptr) { copied, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) }) != nil || err != nil {
		return
	}
	offered := NewConn(copied)
	select {
	case s.steps.daemons <- offered:
	default:
		offered.Close()
	}
}

// runStep builds the root on a thread of its own, and forks from there. The mounts end with that thread and the last
// process, so also if the shim is killed.
func (s *shim) runStep(client *os.File, order *stepOrder, layers []int) (code int, err error) {
	brief := s.Brief
	brief.Nested = false
	f := &forker{brief: &brief, calls: make(chan func()), cgroup: s.forker.cgroup, old: s.forker.old, inImage: true}
	go f.serve()
	r := &stepRoot{Brief: &s.Brief}
	defer r.removeChanges()
	defer close(f.calls)
	pid, ended, err := s.startStep(f, r, order, layers)
	if err != nil {
		return CannotStart, err
	}
	defer endNamespace(r.namespace)
	signals, done := make(chan unix.Signal), make(chan struct{})
	defer close(done)
	go receiveSignals(client, signals, done)
	for {
		select {
		case ws := <-ended:
			return exitOf(ws).Code, nil
		case signal, ok := <-signals:
			if !ok {
				return 128 + int(unix.SIGKILL), nil
			}
			if signal != unix.SIGTERM || !s.steps.stopping.Load() { // or else it has got its own
				_ = unix.Kill(pid, signal)
			}
		}
	}
}

// startStep closes the descriptors of the order.
func (s *shim) startStep(f *forker, r *stepRoot, o *stepOrder, layers []int) (int, chan unix.WaitStatus, error) {
	defer closeAll(o.fds)
	if len(o.fds) < 3 || len(o.Command) == 0 || !path.IsAbs(o.Command[0]) || len(o.Mounts) > imagestep.MaxMounts {
		return 0, nil, errors.New("the request is malformed")
	}
	if err := f.onThread(func() error { return r.build(&o.Run, o.fds[3:], layers) }); err != nil {
		return 0, nil, err
	}
	if s.forker.closed.Load() {
		return 0, nil, errors.New("the task is ending")
	}
	defer s.raiseOOMScore()()
	attr := f.attributes(o.Env, o.fds[:3], false)
	return s.forker.track(func() (pid int, err error) {
		err = f.onThread(func() (err error) {
			pid, err = f.forkHere(o.Command[0], o.Command, attr)
			return err
		})
		return pid, err
	})
}

// receiveSignals closes signals when the client has gone.
func receiveSignals(client *os.File, signals chan<- unix.Signal, done <-chan struct{}) {
	defer close(signals)
	for {
		var signal imagestep.Signal
		fds, err := imagestep.Receive(client, &signal)
		if closeAll(fds); err != nil {
			return
		}
		select {
		case signals <- unix.Signal(signal.Number):
		case <-done:
			return
		}
	}
}

// endNamespace kills the processes in a mount namespace, and waits for them to go.
func endNamespace(namespace string) {
	members := func() (pids []int) {
		entries, _ := os.ReadDir("/proc")
		for _, e := range entries {
			if pid, err := strconv.Atoi(e.Name()); err == nil {
				if own, _ := os.Readlink("/proc/" + e.Name() + "/ns/mnt"); own == namespace {
					pids = append(pids, pid)
				}
			}
		}
		return pids
	}
	KillAll(members)
	for end := Now() + killWait; len(members()) > 0 && Now() < end; {
		time.Sleep(newsPause)
	}
}
