package ctl

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// `dcctl lock run` cannot end its command's children when it gets SIGKILL. So a second process, the guard, stands
// between it and the command, and has the lock's descriptor too. Whichever of the two survives ends all descendants
// before it lets the lock go.

// guardName is the guard's argv[0]. Then come its parent's pid, the descriptor, the command's path and its argv.
const guardName = "dcctl-lock-guard"

const parentDied = syscall.SIGUSR1

// The guard is this program again, whichever that is.
func init() {
	if len(os.Args) > 4 && os.Args[0] == guardName {
		os.Exit(guardLock(os.Args[1:]))
	}
}

// startGuarded starts cmd below a guard. Both get the descriptors that this process has inherited, under their numbers.
func startGuarded(cmd *exec.Cmd, lock *os.File) error {
	if cmd.Err != nil {
		return cmd.Err
	}
	inherited, err := unix.Dup(int(lock.Fd()))
	if err != nil {
		return err
	}
	defer unix.Close(inherited)
	cmd.Args = append([]string{guardName, strconv.Itoa(os.Getpid()), strconv.Itoa(inherited), cmd.Path}, cmd.Args...)
	cmd.Path, cmd.SysProcAttr = "/proc/self/exe", &syscall.SysProcAttr{Pdeathsig: parentDied}
	return cmd.Start()
}

// guardLock returns the command's exit status.
func guardLock(args []string) int {
	parent, _ := strconv.Atoi(args[0])
	lock, _ := strconv.Atoi(args[1])
	unix.CloseOnExec(lock)
	signals := make(chan os.Signal, 1)
	for _, s := range []os.Signal{parentDied, syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
		if s == parentDied || !signal.Ignored(s) { // the command inherits what nohup(1) has ignored
			signal.Notify(signals, s)
		}
	}
	runtime.LockOSThread()
	cmd := &exec.Cmd{
		Path: args[2], Args: args[3:], Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
		SysProcAttr: &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL},
	}
	family, err := adoptOrphans()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "dcctl:", err)
		return ExitFailed
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // the status is in cmd.ProcessState
	}()
	go family.reap(cmd.Process.Pid, ended)
	for os.Getppid() == parent {
		select {
		case <-signals:
		case <-ended:
			if os.Getppid() == parent {
				return exitStatusOf(cmd.ProcessState)
			}
		}
	}
	family.end(0)
	return ExitFailed
}

func exitStatusOf(state *os.ProcessState) int {
	if state.Success() {
		return 0
	}
	return max(state.ExitCode(), ExitFailed)
}
