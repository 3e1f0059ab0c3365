package slurm

import (
	"bufio"
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/ctl/internal/pmi"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/pathname"
)

// A nodeStep is the helper that runs the ranks of a step on one node.
type nodeStep struct {
	e *Env
	launch
	ranks   []*rank
	stopped atomic.Bool // the whole task has been told to stop, so the ranks have got SIGTERM

	mu     sync.Mutex // orders the messages to srun
	toSrun *gob.Encoder
}

type rank struct {
	rankLaunch
	cmd     *exec.Cmd
	theirs  []*os.File // closed once it has started
	outputs []*output
	stdin   *os.File // nil if it reads a file
	input   chan *inputChunk
	socket  *os.File // of PMI
	replies chan []byte

	mu    sync.Mutex
	group int // 0 unless it runs
}

type inputChunk struct {
	data []byte
	left atomic.Int32 // the ranks that have not taken it
}

// runNodeStep is the helper "step".
func (e *Env) runNodeStep() error {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, unix.SIGTERM, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT)
	// A rank may close its input, and a daemon that restarts closes a session's pipes. Neither ends the step. The signal
	// is not ignored, since the ranks would inherit that.
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	n, fromSrun := &nodeStep{e: e, toSrun: gob.NewEncoder(e.Stdout)}, gob.NewDecoder(e.Stdin)
	if err := fromSrun.Decode(&n.launch); err != nil {
		return fmt.Errorf("the step has not arrived: %w", err)
	}
	env, err := n.enterDir()
	if err != nil {
		return err
	}
	fifo, err := e.listenForSignals()
	if err != nil {
		return err
	}
	defer os.Remove(fifo.Name())
	for _, l := range n.Ranks { // all files are emptied before any rank writes
		r, err := n.prepare(l, env)
		if err != nil {
			return fmt.Errorf("task %d: %w", l.Number, err)
		}
		n.ranks = append(n.ranks, r)
	}
	var running sync.WaitGroup
	for _, r := range n.ranks {
		err := r.start()
		running.Go(func() { n.follow(r, err) })
	}
	go n.obey(fromSrun)
	go func() {
		for number := []byte{0}; ; n.signal(unix.Signal(number[0])) {
			if _, err := fifo.Read(number); err != nil {
				return
			}
		}
	}()
	go func() {
		for s := range signals {
			if s == unix.SIGTERM {
				n.stopped.Store(true)
			} else {
				n.signal(unix.SIGKILL)
			}
		}
	}()
	running.Wait()
	return nil
}

// enterDir changes to the step's directory, and returns the environment of its ranks.
func (n *nodeStep) enterDir() ([]string, error) {
	e := n.e
	if err := e.anchorTaskDir(); err != nil {
		return nil, err
	}
	unix.Umask(n.Umask)
	if err := n.enterImage(); err != nil {
		return nil, err
	}
	dir := n.local(n.Dir)
	if err := os.Chdir(dir); err != nil {
		dir = e.getenv(jobspec.TaskDirVariable)
		e.report(fmt.Errorf("%s: %v; the tasks start in %s", e.getenv("DC_NODE"), err, dir))
		if err := os.Chdir(dir); err != nil {
			return nil, err
		}
	}
	env := n.Env
	if n.Inherit {
		env = slices.Concat(e.Environ, env)
	}
	for _, entry := range e.Environ {
		if name, _, _ := strings.Cut(entry, "="); slices.Contains(nodeVariables, name) {
			env = append(env, entry)
		}
	}
	search := e.getenv("PATH")
	if path := (&Env{Environ: env}).getenv("PATH"); path != "" {
		commands, _, _ := strings.Cut(search, ":") // without a sandbox, each task has Slurm's commands elsewhere
		if search = path; !slices.Contains(filepath.SplitList(path), commands) {
			search = commands + ":" + search // the node may have the real Slurm too
		}
		env = append(env, "PATH="+search)
	}
	return append(env, "PWD="+dir), os.Setenv("PATH", search+":.")
}

// nodeVariables are those that ranks get from their own task, and not from srun.
var nodeVariables = []string{
	"DC_JOB", "DC_TASK", "DC_INDEX", "DC_COUNT", "DC_NODE", "DC_ADDRESS", "DC_ATTEMPT", "DC_FENCE", "DC_FENCE_LOCK",
	"DC_ROOT", "DC_MOUNT", "TRACEPARENT", "CUDA_VISIBLE_DEVICES", "SLURMD_NODENAME",
	"ROCR_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL", "SLURM_JOB_GPUS", jobspec.GPUsVariable,
	jobspec.TaskDirVariable, jobspec.ShapeVariable,
}

// local translates a path of srun's node. Tasks without a sandbox have /dc where their node has it.
func (n *nodeStep) local(path string) string {
	if rest, ok := pathname.Below(n.Mount, path); ok && filepath.IsAbs(path) {
		return strings.TrimSuffix(n.e.getenv("DC_MOUNT")+"/"+rest, "/.")
	}
	return path
}

// prepare opens the streams of a rank.
func (n *nodeStep) prepare(l rankLaunch, env []string) (_ *rank, err error) {
	r := &rank{rankLaunch: l, cmd: exec.Command(n.Command[0], n.Command[1:]...)}
	if errors.Is(r.cmd.Err, exec.ErrDot) { // Slurm looks in the working directory too
		r.cmd.Err = nil
	}
	limitRank(r.cmd, n.Limits)
	r.cmd.Env = slices.Concat(env, l.Env, n.gpuEnvironment(l))
	r.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: unix.SIGKILL}
	r.theirs, r.input = make([]*os.File, 3), make(chan *inputChunk, inputWindow)
	if l.Files[0] == "" {
		r.theirs[0], r.stdin, err = os.Pipe()
	} else {
		r.theirs[0], err = os.Open(n.local(l.Files[0]))
	}
	for stream := 1; stream <= 2 && err == nil; stream++ {
		r.theirs[stream], err = n.openOutput(r, stream)
	}
	if err != nil {
		return nil, err
	}
	r.cmd.Stdin, r.cmd.Stdout, r.cmd.Stderr = r.theirs[0], r.theirs[1], r.theirs[2]
	if l.Number == 0 && n.e.getenv(imageVariable) == "" { // the setting does not help in an image
		warnOfNesting(r.theirs[2], n.Command)
	}
	if !n.PMI {
		return r, nil
	}
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	err = unix.SetNonblock(ends[0], true)
	r.socket, r.replies = os.NewFile(uintptr(ends[0]), "pmi"), make(chan []byte, 1)
	r.theirs = append(r.theirs, os.NewFile(uintptr(ends[1]), "pmi"))
	// Scripts around a program use the descriptors up to 9 for their own ends. Here 3 is the first extra one.
	const pmiFD = 19
	r.cmd.ExtraFiles = append(make([]*os.File, pmiFD-3), r.theirs[3])
	r.cmd.Env = append(r.cmd.Env, fmt.Sprint("PMI_FD=", pmiFD), fmt.Sprint("PMI_RANK=", l.Number))
	return r, err
}

func (r *rank) start() error {
	err := r.cmd.Start()
	if err == nil {
		r.group = r.cmd.Process.Pid
	} else {
		fmt.Fprintf(r.theirs[2], "srun: error: execve(): %s: %v\n", r.cmd.Args[0], startErrno(err))
	}
	for _, f := range r.theirs {
		f.Close()
	}
	return err
}

// startErrno is also the exit code of a rank that cannot start, as in Slurm.
func startErrno(err error) syscall.Errno {
	errno := unix.ENOENT
	errors.As(err, &errno)
	return errno
}

// follow serves a rank until it has ended. Its process group ends with it.
func (n *nodeStep) follow(r *rank, startErr error) {
	var copying sync.WaitGroup
	for _, o := range r.outputs {
		copying.Go(func() {
			if err := o.copy(); err != nil {
				n.e.report(fmt.Errorf("task %d: %w", r.Number, err))
			}
		})
	}
	go n.feed(r)
	ended := make(chan struct{})
	if r.socket != nil {
		copying.Go(func() { n.relayPMI(r, ended) })
	}
	var status int
	if startErr != nil {
		status = int(startErrno(startErr)) << 8
	} else {
		status = r.wait()
	}
	close(ended)
	r.stdin.Close()
	if r.socket != nil { // what it has written can still be read
		_ = unix.Shutdown(descriptor(r.socket), unix.SHUT_RDWR)
	}
	for _, o := range r.outputs {
		o.end()
	}
	copying.Wait()
	n.send(message{Kind: exitMessage, Rank: r.Number, Number: status})
}

// wait returns the wait status. The process is reaped last, so that the id of its group cannot be another's.
func (r *rank) wait() int {
	for unix.Waitid(unix.P_PID, r.cmd.Process.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
	}
	r.mu.Lock()
	_ = unix.Kill(-r.group, unix.SIGKILL)
	r.group = 0
	r.mu.Unlock()
	_ = r.cmd.Wait()
	return int(r.cmd.ProcessState.Sys().(syscall.WaitStatus))
}

func (n *nodeStep) feed(r *rank) {
	for chunk := range r.input {
		if len(chunk.data) == 0 {
			r.stdin.Close()
		}
		_, _ = r.stdin.Write(chunk.data) // the rank may have ended, or read a file
		if chunk.left.Add(-1) == 0 {
			n.send(message{Kind: takenMessage})
		}
	}
}

// relayPMI passes on one request at a time, which bounds what a rank can make srun queue.
func (n *nodeStep) relayPMI(r *rank, ended <-chan struct{}) {
	for requests := bufio.NewReaderSize(r.socket, pmi.MaxLineBytes+1); ; {
		line, err := requests.ReadSlice('\n')
		if err != nil && err != bufio.ErrBufferFull { // srun refuses such a line
			return
		}
		n.send(message{Kind: pmiMessage, Rank: r.Number, Data: line})
		select {
		case reply := <-r.replies:
			_, _ = r.socket.Write(reply) // the rank may have ended
		case <-ended:
			return
		}
	}
}

// obey takes the messages of srun. Their limits keep it from blocking.
func (n *nodeStep) obey(fromSrun *gob.Decoder) {
	defer n.signal(unix.SIGKILL)
	for m := (message{}); fromSrun.Decode(&m) == nil; m = (message{}) {
		switch m.Kind {
		case inputMessage:
			chunk := &inputChunk{data: m.Data}
			chunk.left.Store(int32(len(n.ranks)))
			for _, r := range n.ranks {
				r.input <- chunk
			}
		case pmiMessage:
			n.ranks[m.Rank-n.ranks[0].Number].replies <- m.Data
		case signalMessage:
			if s := unix.Signal(m.Number); s != unix.SIGTERM || !n.stopped.Load() {
				n.signal(s)
			}
		}
	}
}

func (n *nodeStep) signal(s unix.Signal) {
	for _, r := range n.ranks {
		if r.mu.Lock(); r.group != 0 {
			_ = unix.Kill(-r.group, s)
		}
		r.mu.Unlock()
	}
}

func (n *nodeStep) send(m message) {
	n.mu.Lock()
	defer n.mu.Unlock()
	_ = n.toSrun.Encode(&m) // if srun has gone, obey kills the ranks
}

// descriptor is File.Fd without making the file blocking.
func descriptor(f *os.File) (fd int) {
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(n uintptr) { fd = int(n) })
	}
	return fd
}

// anchorTaskDir makes the paths of the task's directory absolute. They are relative if the task has no sandbox and its
// user cannot search the directories above it.
func (e *Env) anchorTaskDir() error {
	if e.getenv(jobspec.TaskDirVariable) != "." {
		return nil
	}
	fd, err := unix.Open(".", unix.O_PATH, 0)
	dir := "/proc/" + strconv.Itoa(os.Getpid()) + "/fd/" + strconv.Itoa(fd)
	e.setenv(jobspec.TaskDirVariable+"="+dir, "PATH="+dir+strings.TrimPrefix(e.getenv("PATH"), "."))
	return err
}

// setenv takes entries of the form NAME=VALUE.
func (e *Env) setenv(entries ...string) {
	for _, entry := range entries {
		name, _, _ := strings.Cut(entry, "=")
		e.Environ = slices.DeleteFunc(e.Environ, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		e.Environ = append(e.Environ, entry)
	}
}
