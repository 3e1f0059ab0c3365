package ctl

import (
	"bytes"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// descendants are the processes that this one starts from now on, and theirs. A process group would not do: it takes
// the terminal away from a command, and shells with job control and daemons leave it.
type descendants struct {
	before []int // children that this process had already
}

// adoptOrphans makes this process the parent of descendants whose own parent ends.
func adoptOrphans() (descendants, error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return descendants{}, fmt.Errorf("prctl PR_SET_CHILD_SUBREAPER: %w", err)
	}
	if unix.Waitid(unix.P_ALL, 0, &unix.Siginfo{}, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == unix.ECHILD {
		return descendants{}, nil
	}
	children, _ := processes()
	return descendants{before: children[os.Getpid()]}, nil
}

func (descendants) close() { _ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0) } // it could be set

// reap collects adopted processes that have ended, until done. Somebody else waits for the process own.
func (d descendants) reap(own int, done <-chan struct{}) {
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, unix.SIGCHLD)
	defer signal.Stop(ended)
	for {
		select {
		case <-done:
			return
		case <-ended:
		}
		children, zombies := processes()
		for _, pid := range children[os.Getpid()] {
			if zombies[pid] && pid != own && !slices.Contains(d.before, pid) {
				_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil)
			}
		}
	}
}

// end sends SIGTERM to all, and SIGKILL to those that are left after grace. It does not wait for ever for processes
// that it may not signal, or that hang in the kernel.
func (d descendants) end(grace time.Duration) {
	const poll, killFor = 20 * time.Millisecond, 2 * time.Second
	start := time.Now()
	d.signal(unix.SIGTERM)
	for time.Since(start) < grace && d.signal(0) {
		time.Sleep(poll)
	}
	for d.signal(unix.SIGKILL) && time.Since(start) < grace+killFor {
		time.Sleep(poll)
	}
}

// signal reports whether there was a living descendant to send sig to.
func (d descendants) signal(sig unix.Signal) (found bool) {
	children, zombies := processes()
	next := slices.DeleteFunc(children[os.Getpid()], func(pid int) bool { return slices.Contains(d.before, pid) })
	for ; len(next) > 0; next = next[1:] {
		pid := next[0]
		if next = append(next, children[pid]...); !zombies[pid] && unix.Kill(pid, sig) == nil {
			found = true
		}
		delete(children, pid)
	}
	return found
}

// processes reads the children of each process from /proc, and which have ended.
func processes() (children map[int][]int, zombies map[int]bool) {
	children, zombies = map[int][]int{}, map[int]bool{}
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		status, _ := os.ReadFile("/proc/" + e.Name() + "/status") // empty if it has gone
		if parent, zombie, ok := parseProcessStatus(status); ok {
			children[parent], zombies[pid] = append(children[parent], pid), zombie
		}
	}
	return children, zombies
}

// parseProcessStatus reads proc_pid_status(5). A process whose first thread has ended is no zombie while others run.
func parseProcessStatus(status []byte) (parent int, zombie, ok bool) {
	field := func(name string) string {
		_, rest, _ := bytes.Cut(status, []byte("\n"+name+":\t"))
		line, _, _ := bytes.Cut(rest, []byte("\n"))
		return string(line)
	}
	parent, err := strconv.Atoi(field("PPid"))
	return parent, field("State") == "Z (zombie)" && field("Threads") == "1", err == nil
}
