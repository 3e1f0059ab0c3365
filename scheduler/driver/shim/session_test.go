package shim

import (
	"bufio"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
)

// An OCI runtime starts the command, in a session of its own, before it writes the pid file.
func TestAHangUpBeforeThePidFileEndsTheCommand(t *testing.T) {
	c := child{pidFile: t.TempDir() + "/pid"}
	catchIgnoredSignals() // as the shim does, for the sake of nohup
	start := func(script string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "echo; "+script, c.pidFile)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err == nil {
			_, err = bufio.NewReader(out).ReadString('\n')
		}
		if err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	command := start("exec sleep 600")
	runtime := start("sleep 0.2; printf " + strconv.Itoa(command.Process.Pid) + " > $0")
	c.pid = runtime.Process.Pid
	ended := make(chan *os.ProcessState, 1)
	go func() {
		_, _ = runtime.Wait(), command.Wait()
		ended <- command.ProcessState
	}()
	c.hangUp()
	_ = command.Process.Signal(syscall.SIGTERM)
	if state := <-ended; state.Sys().(syscall.WaitStatus).Signal() != syscall.SIGHUP {
		t.Errorf("got %v, want the command ended by SIGHUP", state)
	}
}
