package shell

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"missingos/cmd/dc-ssh/internal/link"
	"missingos/srv/dc/chans"
)

// A process is a command that is connected to a channel.
type process struct {
	pid      int // also of its session and process group
	channel  ssh.Channel
	terminal *terminal // nil without one

	// These are the server's ends of pipes. With a terminal, the first two are its master and stderr is nil.
	stdin, stdout, stderr *os.File

	hasInput chan bool     // gets one value, at the first byte or the end of the input
	exited   chan struct{} // closed when it has been reaped
	done     chan struct{} // closed when all copying has ended too
}

func startProcess(cmd *exec.Cmd, t *terminal, channel ssh.Channel) (*process, error) {
	p := &process{
		channel: channel, terminal: t,
		hasInput: make(chan bool, 1), exited: make(chan struct{}), done: make(chan struct{}),
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: t != nil}
	var err error
	if t != nil {
		p.stdin, p.stdout = t.master, t.master
		cmd.Stdin, cmd.Stdout, cmd.Stderr = t.slave, t.slave, t.slave
		err = cmd.Start()
	} else {
		err = p.startWithPipes(cmd)
	}
	if err != nil {
		return nil, err
	}
	p.pid = cmd.Process.Pid
	go p.run(cmd)
	return p, nil
}

func (p *process) startWithPipes(cmd *exec.Cmd) (err error) {
	pipe := func() (r, w *os.File) {
		if err == nil {
			r, w, err = os.Pipe()
		}
		return r, w
	}
	var stdin, stdout, stderr *os.File
	stdin, p.stdin = pipe()
	p.stdout, stdout = pipe()
	p.stderr, stderr = pipe()
	defer closeFiles(stdin, stdout, stderr)
	if err == nil {
		cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, stdout, stderr
		err = cmd.Start()
	}
	if err != nil {
		closeFiles(p.stdin, p.stdout, p.stderr)
	}
	return err
}

// closeFiles accepts nil and closed files.
func closeFiles(files ...*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// run closes the channel when the process has exited and its output has ended, in either order. Background children
// keep the output of pipes open, but not that of a terminal.
func (p *process) run(cmd *exec.Cmd) {
	defer close(p.done)
	var input, output sync.WaitGroup
	input.Go(p.copyInput)
	output.Go(p.copyOutput)

	_ = cmd.Wait()
	close(p.exited)
	if p.terminal != nil {
		p.terminal.endOutput()
	} else {
		_ = p.stdin.Close()
	}
	if cmd.ProcessState != nil {
		p.sendExit(cmd.ProcessState.Sys().(syscall.WaitStatus))
	}
	output.Wait()
	_ = p.channel.Close()
	input.Wait()
}

func (p *process) copyInput() {
	input := bufio.NewReader(link.Input(p.channel))
	_, err := input.Peek(1)
	p.hasInput <- err == nil
	_, err = io.Copy(p.stdin, input)
	if p.terminal == nil { // a terminal has no half close
		_ = p.stdin.Close()
	}
	if err != nil {
		_, _ = p.channel.SendRequest(link.EndOfWrite, false, nil)
		_, _ = io.Copy(io.Discard, input) // a client that ignores the request must not block
	}
}

func (p *process) copyOutput() {
	if p.terminal != nil {
		p.terminal.copyOutput(p.channel)
	} else {
		var stderr sync.WaitGroup
		stderr.Go(func() { _, _ = io.Copy(p.channel.Stderr(), p.stderr) })
		_, _ = io.Copy(p.channel, p.stdout)
		stderr.Wait()
	}
	_ = p.channel.CloseWrite()
}

func (p *process) sendExit(status syscall.WaitStatus) {
	if !status.Signaled() {
		sendStatus(p.channel, status.ExitStatus())
		return
	}
	name, known := strings.CutPrefix(unix.SignalName(status.Signal()), "SIG")
	if !known {
		name = "SIG@openssh.com"
	}
	_, _ = p.channel.SendRequest("exit-signal", false, ssh.Marshal(struct {
		Name              string
		CoreDumped        bool
		Message, Language string
	}{Name: name, CoreDumped: status.CoreDump()}))
}

func sendStatus(channel ssh.Channel, status int) {
	_, _ = channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Status uint32 }{uint32(status)}))
}

// signal tells whether it has sent a signal, such as "INT", to the process group. After the exit it sends none, because
// the id may be that of another group.
func (p *process) signal(name string) bool {
	number := unix.SignalNum("SIG" + name)
	return number != 0 && !chans.Closed(p.exited) && unix.Kill(-p.pid, number) == nil
}

func (p *process) closeOutput() { closeFiles(p.stdout, p.stderr) }

func (p *process) endsWithin(limit time.Duration) bool {
	select {
	case <-p.done:
		return true
	case <-time.After(limit):
		return false
	}
}
