// Timed runs one part of the tests, and records what the part, its packages and its tests have cost.
//
//	timed FILE PART COMMAND...  run a command, and append its records to FILE
//	timed FILE                  print the parts, the slowest tests, what was skipped, and last what has failed
//
// The output of `go test -json` is printed as `go test` prints it. Any other output is passed on. The exit status is
// that of the command.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const sampleInterval = time.Second

func main() {
	var status int
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 1:
		var records []record
		if records, err = readRecords(args[0]); err == nil {
			printReport(os.Stdout, records)
		}
	case len(args) >= 3:
		status, err = runPart(args[0], args[1], args[2:])
	default:
		fmt.Fprintln(os.Stderr, "usage: timed FILE [PART COMMAND...]")
		status = 2
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "timed:", err)
		status = max(status, 1)
	}
	os.Exit(status)
}

func runPart(file, name string, command []string) (status int, _ error) {
	// Daemons that outlive their parents become our children, so that their processor time counts too.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("become a subreaper: %w", err)
	}
	log, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	cmd := exec.Command(command[0], command[1:]...)
	output, err := cmd.StdoutPipe()
	if err != nil {
		return 0, err
	}
	cmd.Stdin, cmd.Stderr = os.Stdin, cmd.Stdout
	began := time.Now()
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	go forwardTermination(cmd.Process)
	exited := make(chan int)
	go func() { exited <- reapUntil(cmd.Process.Pid) }()

	p := newPart(name, os.Stdout, log)
	go func() {
		var s sampler
		for range time.Tick(sampleInterval) {
			p.charge(s.advance(readProcesses(), p.ownerOf))
		}
	}()
	for lines := bufio.NewReader(output); err == nil; {
		var line string
		line, err = lines.ReadString('\n')
		p.handleLine(line)
	}
	if err != io.EOF {
		return 0, err
	}
	status = <-exited
	var usage syscall.Rusage
	err = syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage)
	cpu := time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	return status, errors.Join(err, p.finish(status == 0, time.Since(began), cpu))
}

// forwardTermination passes SIGTERM on. Ctrl-C reaches the command by itself, whose last output is still wanted.
func forwardTermination(command *os.Process) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	for sig := range signals {
		if sig == syscall.SIGTERM {
			_ = command.Signal(sig) // it may have exited
		}
	}
}

// reapUntil waits for all children until the given one has exited, and returns its status as a shell would.
func reapUntil(command int) int {
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case err != nil && err != syscall.EINTR:
			return 1
		case pid == command && status.Signaled():
			return 128 + int(status.Signal())
		case pid == command:
			return status.ExitStatus()
		}
	}
}
