package shim

import (
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/tools"
)

const initArgument = "init"

// InitCommand is process 1 of a container with `init`. own are the arguments that make the program a shim.
func InitCommand(own, command []string) []string {
	return slices.Concat([]string{tools.Program}, own, []string{"--"}, command, []string{initArgument})
}

// runInit passes signals on to the command, reaps orphans, and returns the command's exit code.
func runInit() int {
	command := os.Args[slices.Index(os.Args, "--")+1 : len(os.Args)-1]
	if os.Getpid() != 1 || len(command) == 0 {
		fmt.Fprintln(os.Stderr, "dc-shim: init must be process 1 of a container")
		return 2
	}
	const lastSignal = 64
	signals := make(chan os.Signal, lastSignal)
	for s := syscall.Signal(1); s <= lastSignal; s++ {
		if s != unix.SIGCHLD && s != unix.SIGURG { // Go sends itself the second
			signal.Notify(signals, s)
		}
	}
	first := 0
	program, err := find(command[0], os.Environ())
	if err == nil {
		first, err = syscall.ForkExec(program, command,
			&syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setpgid: true}})
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "init: start %s: %v\n", command[0], err)
		return cannot(err).Code
	}
	go func() {
		for s := range signals {
			_ = unix.Kill(first, s.(syscall.Signal)) // it may have ended
		}
	}()
	for {
		var ws unix.WaitStatus
		if pid, _ := unix.Wait4(-1, &ws, 0, nil); pid == first {
			return exitOf(ws).Code
		}
	}
}
